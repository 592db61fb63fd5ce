"""Moves the folders of earlier versions out of the user's cache, which cleaners may empty at any time.

On one file system, a rename moves the folder. Across two, the steps are:

1. Copy it to ``NAME.PART``, sync the copy, and rename it to ``NAME.READY``.
2. Rename the old folder to ``NAME.MOVED``. From here on the copy counts.
3. Drop the suffix of the copy, and delete the old folder.

The process may die after any step. No mount uses a folder with such a suffix, so two usable ones never share an id.
The suffixes have capitals, because NAME ends with the name of a user, which can contain dots.
"""

import contextlib
import errno
import os
import shutil
import time
from pathlib import Path
from typing import Final

import structlog

from cloudverge_client.space.cachefolder import CacheFolder, Home, folder_names
from cloudverge_client.space.copiedfolder import mark_as_copy, share_an_id
from cloudverge_host import strictpath
from cloudverge_host.files import sync_path, sync_tree
from cloudverge_mount.process.statefolders import cache_root, free_path, is_used, state_root
from cloudverge_protocol.errors import CloudVergeError, Code, Unavailable

WAIT_S: Final = 600.0  # for another process, which may copy a full spill
RETRY_S: Final = 0.05
SOURCE: Final = "moved-from"

_log = structlog.get_logger()


def migrate_all() -> None:
    """Move all folders that no mount uses. One that cannot be moved stays usable where it is."""
    root = CacheFolder(state_root())
    give_up_at = time.monotonic() + WAIT_S
    try:
        while not (is_locked := root.lock()) and time.monotonic() < give_up_at:
            time.sleep(RETRY_S)
    except CloudVergeError as error:
        _log.warning("there is no state folder", reason=error.message)
        return
    if not is_locked:
        raise Unavailable(
            Code.BUSY, f"another mount is moving unsent changes to {root.path}: try again later"
        )
    try:
        if state_root().resolve() != cache_root().resolve():
            _resume()
            for old in sorted(strictpath.glob(cache_root(), "*")):
                if is_used(old) and old.name in _default_names(old):
                    _migrate(old)
                    _resume()
    finally:
        root.unlock()


def separate_blocks(state: Path) -> Path:
    """The folder for the disk cache of a state folder. Blocks that a move has brought along go there."""
    cache = cache_root() / state.name
    if cache.resolve() != state.resolve():
        _return_blocks(state, cache)
    return cache / "blocks"


def _return_blocks(folder: Path, cache: Path) -> None:
    try:
        cache.mkdir(mode=0o700, parents=True, exist_ok=True)
        os.rename(folder / "blocks", cache / "blocks")
    except OSError:
        shutil.rmtree(folder / "blocks", ignore_errors=True)


def _default_names(folder: Path) -> list[str]:
    """The names that a mount gives to this folder by itself. Any other one was chosen with --cache-dir."""
    try:
        cluster, space, *rest = (folder / "home").read_text().split()
        user, grant = rest or ("", "whole")
        return folder_names(
            Home(cluster, int(space), user, None if grant == "whole" else int(grant)), owned=True
        )
    except OSError, ValueError:
        return []


def _migrate(old: Path) -> None:
    folder = CacheFolder(old)
    try:
        if folder.lock():
            _move(old)
    except (OSError, CloudVergeError) as error:
        _log.warning("a folder stays in the cache", folder=str(old), reason=str(error))
    finally:
        folder.unlock()


def _move(old: Path) -> None:
    if not strictpath.is_symlink(old):  # a relative one would lead elsewhere
        try:
            return _put_in_place(old, old.name)
        except OSError as error:
            if error.errno not in (errno.EXDEV, errno.EBUSY):
                raise
    part = state_root() / f"{old.name}.PART"
    _copy(old, part)
    (part / SOURCE).write_bytes(bytes(old))
    sync_tree(part)
    _rename(part, part.with_suffix(".READY"))
    return _rename(old, old.with_name(f"{old.name}.MOVED"))


def _copy(old: Path, part: Path) -> None:
    shutil.copytree(old, part, symlinks=True, ignore=lambda at, _: ["blocks"] if Path(at) == old else [])


def _put_in_place(folder: Path, name: str) -> None:
    is_copy = share_an_id(folder, state_root() / name)  # the cache came back from a backup
    if is_copy:
        mark_as_copy(folder, state_root() / name)
    new = free_path(name, "copy" if is_copy else "")
    _rename(folder, new)
    separate_blocks(new)


def _resume() -> None:
    """Complete the moves that have passed step 2, and undo the others."""
    for ready in sorted(strictpath.glob(state_root(), "*.READY")):
        if share_an_id(ready, Path(os.fsdecode((ready / SOURCE).read_bytes()))):
            _rename(
                ready, ready.with_suffix(".PART")
            )  # an earlier version may have used the old folder since
        else:
            _put_in_place(ready, ready.stem)
    for part in sorted(strictpath.glob(state_root(), "*.PART")):
        shutil.rmtree(part, ignore_errors=True)
    for moved in sorted(strictpath.glob(cache_root(), "*.MOVED")):
        _return_blocks(moved, moved.with_suffix(""))
        shutil.rmtree(moved.resolve(), ignore_errors=True)
        with contextlib.suppress(OSError):
            moved.unlink()  # a symlink


def _rename(old: Path, new: Path) -> None:
    os.rename(old, new)
    sync_path(new.parent)
    for folder in new.parent.parents:  # they may be new
        with contextlib.suppress(OSError):
            sync_path(folder)
    sync_path(old.parent)
