"""The programs that use a mount, and so prevent unmounting it.

Only /proc is read, because accessing the mount itself could wait for a server that does not answer.
"""

import os
from collections.abc import Iterator
from pathlib import Path
from typing import Final

from cloudverge_mount.commands.terminal import clean
from cloudverge_mount.kernel.mounttable import mounted_below

PROC: Final = Path("/proc")
NAMED_MAX: Final = 5


def occupants(mountpoint: Path) -> str:
    """The programs and mounts that use ``mountpoint``, for a message; empty if this user can see none."""
    found = [f"{path} is mounted in it" for path in mounted_below(mountpoint)]
    found += [said for process in _processes() if (said := _in_words(process, str(mountpoint)))]
    more = [f"{len(found) - NAMED_MAX} more"] if len(found) > NAMED_MAX else []
    return ", ".join([*found[:NAMED_MAX], *more])


def _processes() -> Iterator[Path]:
    return (PROC / name for name in os.listdir(PROC) if name.isdecimal())


def _in_words(process: Path, mountpoint: str) -> str:
    """How a process uses the mount; empty if it does not, has ended, or belongs to another user."""
    try:
        for use, path in _uses(process):
            if path == mountpoint or path.startswith(f"{mountpoint}/"):
                name = (process / "comm").read_text(errors="backslashreplace").strip()
                return clean(f"{name} (process {process.name}) {use.format(path)}")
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
