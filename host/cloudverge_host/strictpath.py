"""Asks whether files exist, and raises OSError if the disk cannot tell.

Since Python 3.14, ``Path.exists`` and its relatives answer False after any error, and since 3.13, ``Path.glob`` finds
nothing in a folder that it cannot read. A failing disk then looks like an empty one.

Example: Ann's disk answers with EIO while her mount lists the journal. With ``Path.glob``, the mount would find no
segment, and conclude that she has no unsent changes.

These functions behave alike in all versions of Python. ``tests/host/test_strictpath.py`` checks that the source uses
them instead of the methods.
"""

import errno
import fnmatch
import os
import stat
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Final

_ABSENT: Final = (errno.ENOENT, errno.ENOTDIR, errno.ELOOP)


def _mode(path: Path, *, follow_symlinks: bool = True) -> int | None:
    try:
        return path.stat(follow_symlinks=follow_symlinks).st_mode
    except OSError as error:
        if error.errno not in _ABSENT:
            raise
    except ValueError:  # no file can have this name, such as one with a zero byte
        pass
    return None


def exists(path: Path) -> bool:
    """Whether there is such a file. A symlink counts only if its target exists."""
    return _mode(path) is not None


def is_dir(path: Path) -> bool:
    """Whether the path is a folder, or a symlink to one."""
    return stat.S_ISDIR(_mode(path) or 0)


def is_file(path: Path) -> bool:
    """Whether the path is a regular file, or a symlink to one."""
    return stat.S_ISREG(_mode(path) or 0)


def is_symlink(path: Path) -> bool:
    """Whether the path is a symlink, with or without a target."""
    return stat.S_ISLNK(_mode(path, follow_symlinks=False) or 0)


def is_mount(path: Path) -> bool:
    """Whether the path leads to a folder on another file system than its parent, also through a symlink."""
    return is_dir(path) and path.stat().st_dev != path.parent.stat().st_dev


def glob(folder: Path, pattern: str) -> Iterator[Path]:
    """The paths that match a pattern without ``**``, such as ``*/mount.json``.

    A folder has no matches if it is missing, or if this user may not list it, such as ``lost+found``.
    """
    if is_dir(folder):
        yield from _matches(folder, pattern.split("/"))


def descendants(folder: Path) -> Iterator[Path]:
    """All that ``glob`` finds at any depth, each folder before its contents. Symlinks are listed, but not followed."""
    for path in glob(folder, "*"):
        yield path
        if not is_symlink(path):
            yield from descendants(path)


def _matches(folder: Path, parts: Sequence[str]) -> Iterator[Path]:
    for name in _names(folder, parts[0]):
        if len(parts) == 1:
            yield folder / name
        else:
            yield from _matches(folder / name, parts[1:])


def _names(folder: Path, part: str) -> list[str]:
    try:
        if any(sign in part for sign in "*?["):
            return fnmatch.filter(os.listdir(folder), part)
        return [part] if exists(folder / part) else []
    except OSError as error:
        if error.errno not in (*_ABSENT, errno.EACCES, errno.EPERM):
            raise
        return []
