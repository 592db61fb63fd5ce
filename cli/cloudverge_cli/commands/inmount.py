"""Asks the running mount about one of its paths."""

import contextlib
import errno
import os
from collections.abc import Sequence
from pathlib import Path
from typing import Any

from cloudverge_cli.commands.terminal import with_bar
from cloudverge_host.mounts import is_mounted, mounted_at, mounted_below, topmost_mounts
from cloudverge_mount.kernel.mounttable import resolve, resolve_mountpoint
from cloudverge_mount.process.controlclient import ask
from cloudverge_mount.process.runningmounts import MountRecord, all_mounts, mount_above
from cloudverge_mount.process.shares.siblingfolder import SHARED, is_virtual
from cloudverge_protocol.errors import Code, Refused


def through_link(path: Path, mounts: Sequence[MountRecord]) -> Path:
    """The absolute path. A symlink stands for itself, with two exceptions.

    One in the folder Shared of a mount stands for its share. One that leads from outside all mounts to a mountpoint
    stands for that mountpoint, as ~/cloud does after ``ln -s /data/cloud ~/cloud``.
    """
    absolute = resolve(path)
    if mount_above(absolute, mounts) is None and not _is_below_a_mount(absolute):
        target = resolve_mountpoint(absolute)
        return target if mounted_at(target) else absolute
    is_in_shared = any(absolute.parent == Path(each.mountpoint, SHARED) for each in mounts)
    if is_in_shared and is_virtual(absolute):
        with contextlib.suppress(OSError):
            return absolute.readlink()
    return absolute


def _is_below_a_mount(path: Path) -> bool:
    """Also counts a dead mount and another user's, which have no record."""
    table = topmost_mounts()
    return any(table[at].kind == "fuse.cloudverge" for at in map(str, path.parents) if at in table)


def mount_with(path: Path, mounts: Sequence[MountRecord]) -> MountRecord | None:
    """The mount or share that serves this absolute path.

    A dead mount, or one of another user, is not among ``mounts``. The mount around it must not answer in its place.
    """
    if (record := mount_above(path, mounts)) is None:
        return None
    top = Path(record.mountpoint)
    for inner in filter(path.is_relative_to, mounted_below(top)):
        there = mounted_at(Path(inner))
        if there is not None and there.kind == "fuse.cloudverge" and not is_mounted(top, there.device):
            return None
    return record


def located(path: Path) -> tuple[MountRecord, str]:
    """The mount with this path, and the path in it."""
    mounts = all_mounts()
    absolute = through_link(path, mounts)
    if (record := mount_with(absolute, mounts)) is not None:
        return record, str(absolute.relative_to(record.mountpoint))
    raise not_mounted(path, ": mount the space first")


def not_mounted(path: Path | str, advice: str = "") -> Refused:
    """The error for a path that no running mount has."""
    try:
        os.statvfs(path)
    except OSError as error:
        if error.errno == errno.ENOTCONN:
            advice = ", because the process of its mount has ended: run cvmount again, which sends any unsent changes"
    return Refused(Code.NOT_FOUND, f"{path} is not in one of your CloudVerge mounts{advice}")


def ask_about(path: Path, do: str, **arguments: object) -> dict[str, Any]:
    """The last answer of the mount to a request about ``path``."""
    record, below = located(path)
    answers = ask(record, do, arguments={"path": below, "mountpoint": record.mountpoint, **arguments})
    return with_bar(answers)
