"""The programs that use a mount, and so prevent unmounting it.

Only /proc is read, because accessing the mount itself could wait for a server that does not answer.
"""

import os
from collections.abc import Iterator, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final

from cloudverge_cli.commands.terminal import clean
from cloudverge_host.mounts import mounted_below

PROC: Final = Path("/proc")
NAMED_MAX: Final = 5


def occupants(mountpoint: Path) -> str:
    """The programs and mounts that use ``mountpoint``, for a message; empty if this user can see none."""
    found = [f"{path} is mounted in it" for path in mounted_below(mountpoint)]
    return _listed(found + _programs_in([mountpoint]))


def occupants_of_shares(mountpoints: Sequence[Path]) -> str:
    """The same for the shares of a mount, which its process would unmount even while they are in use."""
    return _listed(_programs_in(mountpoints)) if mountpoints else ""


def programs_with(files: Sequence[Path]) -> str:
    """The programs other than this one that use one of these files, for a message that names no file."""
    paths, found = set(map(str, files)), []
    for process in _processes():
        with suppress(OSError):
            if process.name != str(os.getpid()) and any(path in paths for _, path in _uses(process)):
                found.append(clean(_name_of(process)))
    return _listed(found)


def _name_of(process: Path) -> str:
    return f"{(process / 'comm').read_text(errors='backslashreplace').strip()} (process {process.name})"


def _programs_in(mountpoints: Sequence[Path]) -> list[str]:
    starts = tuple(f"{each}/" for each in mountpoints)
    return [said for process in _processes() if (said := _in_words(process, starts))]


def _listed(found: list[str]) -> str:
    more = [f"{len(found) - NAMED_MAX} more"] if len(found) > NAMED_MAX else []
    return ", ".join([*found[:NAMED_MAX], *more])


def _processes() -> Iterator[Path]:
    return (PROC / name for name in os.listdir(PROC) if name.isdecimal())


def _in_words(process: Path, starts: tuple[str, ...]) -> str:
    """How a process uses the mount; empty if it does not, has ended, or belongs to another user."""
    try:
        for use, path in _uses(process):
            if f"{path}/".startswith(starts):
                return clean(f"{_name_of(process)} {use.format(path)}")
    except OSError:
        pass
    return ""


def _uses(process: Path) -> Iterator[tuple[str, str]]:
    yield "is in {}", os.readlink(process / "cwd")
    yield "has its root in {}", os.readlink(process / "root")
    yield "runs {}", os.readlink(process / "exe")
    for fd in os.listdir(process / "fd"):
        yield "has {} open", _target(process / "fd" / fd)
    for line in os.fsdecode((process / "maps").read_bytes()).splitlines():
        yield "has {} mapped", "/" + line.partition("/")[2]


def _target(link: Path) -> str:
    try:
        return os.readlink(link)
    except FileNotFoundError:  # closed since it was listed
        return ""
