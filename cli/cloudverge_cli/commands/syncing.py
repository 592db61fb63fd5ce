"""Waits until mounts have uploaded everything: the work of ``cv sync``.

Scripts run ``cv sync PATH`` after each step, so this module must stay quick to import: no typer, no msgspec.
"""

import itertools
import os
from pathlib import Path
from typing import Any

import platformdirs

from cloudverge_cli.commands.inmount import mount_with, not_mounted, through_link
from cloudverge_cli.commands.terminal import clean, show
from cloudverge_client.space.unsent import has_unsent
from cloudverge_host import strictpath
from cloudverge_host.mounts import mounted_at, topmost_mounts
from cloudverge_mount.process.controlclient import ask
from cloudverge_mount.process.runningmounts import MountRecord, all_mounts, is_alive, read_record, with_shares
from cloudverge_protocol.errors import CloudVergeError, Code, Refused, make_error
lazy from cloudverge_mount.process.statefolders import unmounted


def sync(path: Path | None = None) -> None:
    """Wait for the mount with this path; None: for all. Raises CloudVergeError unless everything is stored."""
    mounts = mounts_of(None, idle=True) if path is None else _mounts_behind(path)
    errors = [error for record in mounts if (error := _sync(record))]
    left = None if path is None else _left_at(path)
    if left is None or left:
        unsent = (each for each in unmounted() if each.has_unsent and (left is None or each.folder in left))
        errors += [Refused(Code.NOT_FOUND, each.in_words()) for each in unsent]
    if errors:
        raise make_error(errors[0].code, "\n".join(clean(error.message) for error in errors))
    if not mounts:
        raise Refused(Code.NOT_FOUND, "nothing is mounted")


def _left_at(path: Path) -> set[str]:
    """The folders with unsent changes of ended mounts at this path, and of their shares. Another may serve it now."""
    named, root = through_link(path, all_mounts()), platformdirs.user_state_path("cloudverge")
    places = (named, named if mounted_at(named) else Path(os.path.realpath(named)))
    return {
        os.path.realpath(file.parent)
        for file in (*strictpath.glob(root, "*/mount.json"), *strictpath.glob(root, "elsewhere/*/mount.json"))
        if (last := read_record(file))
        and not is_alive(last)
        and any(
            place.is_relative_to(top) for place in places for top in (last.mountpoint, last.share_of) if top
        )
        and has_unsent(file.parent)
    }


def _mounts_behind(path: Path) -> list[MountRecord]:
    """A symlink counts for its own mount and for its target's, so ``cp file link/; cv sync link/`` waits."""
    mounts = all_mounts()
    named = through_link(path, mounts)
    table = {at: there.device for at, there in topmost_mounts().items() if there.kind == "fuse.cloudverge"}
    # A frozen mount would block the lookup of its mountpoint.
    target = named if str(named) in table else Path(os.path.realpath(named))
    found = [each for place in (target, named) for each in _holders(place, with_shares(mounts), table)]
    if not found:
        raise not_mounted(named)
    sockets = {each.socket for each in with_shares(found)}
    return [each for each in with_shares(mounts) if each.socket in sockets]


def _holders(path: Path, listed: list[MountRecord], table: dict[str, str]) -> list[MountRecord]:
    """The mount that serves this path now, and the ejected ones that may have served it and are still uploading.

    ``table``: the kernel's device at each mountpoint. Raises Refused if the serving mount is dead or another user's.
    """
    above = [str(each) for each in (path, *path.parents)]
    device = next((table[at] for at in above if at in table), "")
    serving = [each for each in listed if device and device == (each.device or table.get(each.mountpoint))]
    if device and not serving:
        raise not_mounted(path)
    # A later mount at a folder above, as with -o nonempty, hides the deeper one and gets the writes.
    since = min((each.started for each in serving), default=float("inf"))
    around = (each for each in listed if each.mountpoint in above)
    return serving + [each for each in around if each.started > since or _is_ejected(each, table)]


def _is_ejected(record: MountRecord, table: dict[str, str]) -> bool:
    return record.mountpoint not in table or record.device not in ("", table[record.mountpoint])


def _sync(record: MountRecord) -> CloudVergeError | None:
    """Returns the error, so that the other mounts are synced, too."""
    try:
        if reasons := synced(record).get("not_sent"):
            if len(reasons) > 1:
                raise Refused(
                    Code.STALE, f"{reasons[-1]}. Further changes were not sent: cv status lists them"
                )
            raise Refused(Code.STALE, f"everything else is uploaded, but {reasons[0]}")
    except CloudVergeError as error:
        return make_error(error.code, f"{record.mountpoint}: {error.message}")
    return None


def synced(record: MountRecord) -> dict[str, Any]:
    """Wait until a mount or a share has uploaded everything, and show the progress. Returns its last answer."""
    answers = ask(record, "sync")
    first = next(answers)
    if record.is_idle and not first.get("degraded"):  # so that many of them do not flicker on a terminal
        return [first, *answers][-1]
    return show(itertools.chain([first], answers))


def mounts_of(path: Path | None, *, idle: bool = False) -> list[MountRecord]:
    """The mount with this path; None: all mounts. Each is followed by its open shares, with ``idle`` by all."""
    mounts = all_mounts()
    if path is not None:
        mounts = [_mount_above(through_link(path, mounts), mounts)]
    return [each for each in with_shares(mounts) if idle or not each.is_idle or each in mounts]


def _mount_above(path: Path, mounts: list[MountRecord]) -> MountRecord:
    if (record := mount_with(path, mounts)) is not None:
        return record
    raise not_mounted(path)
