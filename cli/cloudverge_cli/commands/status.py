"""``cv status`` and ``cv sync``."""

import json
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Annotated, Any, Final

import typer

from cloudverge_mount.commands.protection import backup_state, disk_warning
from cloudverge_mount.commands.terminal import clean, show
from cloudverge_mount.commands.verdict import name_of, problems_of, verdict
from cloudverge_mount.kernel.mounttable import resolve
from cloudverge_mount.process.controlclient import ask
from cloudverge_mount.process.pendingwork import pending_in_words, size_in_words
from cloudverge_mount.process.runningmounts import MountRecord, all_mounts, mount_above
from cloudverge_mount.process.statefolders import unmounted
from cloudverge_protocol.errors import CloudVergeError, Code, Refused, make_error

WATCH_EVERY_S: Final = 1.0
CLEAR_SCREEN: Final = "\033[2J\033[H"
STATUS_TIMEOUT_S: Final = 5.0
CONFLICTS_MAX: Final = 10  # shown; ``cv conflicts`` lists all


def status(
    watch: Annotated[bool, typer.Option("--watch", help="Show it again every second.")] = False,
    verbose: Annotated[
        bool, typer.Option("--verbose", "-v", help="Show the lease, the cache and the servers, too.")
    ] = False,
    as_json: Annotated[bool, typer.Option("--json", help="Print one JSON object.")] = False,
) -> None:
    """Show whether all is well, and your mounts."""
    while True:
        mounts = [status_of(record) for record in all_mounts()]
        left = unmounted()
        lines = [each.in_words() for each in left]
        found = verdict(mounts, lines)
        if watch and not as_json:
            typer.echo(CLEAR_SCREEN, nl=False)
        if as_json:
            told = {"well": found.well, "verdict": found.text, "mounts": mounts}
            typer.echo(json.dumps(told | {"unmounted": [each._asdict() for each in left]}))
        else:
            rest = [clean(line) for line in lines if line != found.text]
            typer.echo(
                "\n\n".join([clean(found.text), *(_in_words(mount, verbose) for mount in mounts), *rest])
            )
        if not watch:
            return
        time.sleep(WATCH_EVERY_S)


def status_of(record: MountRecord) -> dict[str, Any]:
    """The status that a mount reports, or one that says that it does not answer."""
    try:
        return next(ask(Path(record.socket), "status", STATUS_TIMEOUT_S))
    except CloudVergeError as error:
        return {
            "mountpoint": record.mountpoint,
            "pid": record.pid,
            "space": record.space,
            "lease": "DORMANT",
            "pending_files": 0,
            "pending_bytes": 0,
            "pending_entries": 0,
            "cache_bytes": 0,
            "servers": [],
            "is_silent": True,
            "degraded": [f"{error}; if this lasts, run cvumount --force, then mount it again"],
        }


def _in_words(mount: dict[str, Any], verbose: bool) -> str:
    used, quota = mount.get("used_bytes"), mount.get("quota_bytes")
    room = "" if used is None else f", {size_in_words(used)} used"
    backup = backup_state(mount)
    lines = [
        str(mount["mountpoint"]),
        f"space      {mount['space']}{room}{f' of {size_in_words(quota)}' if quota else ''}",
        f"to upload  {pending_in_words(mount) or ('not known' if mount.get('is_silent') else 'nothing')}",
        *([f"backup     {backup.text}"] if backup.text and not backup.is_problem else ()),
        *(f"shared     with {device}" for device in mount.get("shared_with", [])),
        *(f"waits      for {device}" for device in mount.get("waits_for", [])),
        *(f"conflict   {conflict}" for conflict in mount.get("conflicts", [])[-CONFLICTS_MAX:]),
        *(
            ["conflict   and more: cv conflicts lists all"]
            if mount.get("conflicts", [])[CONFLICTS_MAX:]
            else ()
        ),
        *(f"problem    {problem}" for problem in problems_of(mount)),
        *(_details(mount) if verbose else ()),
    ]
    return "\n  ".join(map(clean, lines))


def _details(mount: dict[str, Any]) -> Iterator[str]:
    yield f"process    {mount['pid']}, lease {mount['lease']}"
    yield f"cache      {size_in_words(mount['cache_bytes'])}"
    for server in mount.get("servers", []):
        used, free = (size_in_words(server.get(key) or 0) for key in ("stored_bytes", "free_bytes"))
        yield f"server     {name_of(server)}: {server.get('state')}, {used} used, {free} free"
    if warning := disk_warning(mount):
        yield f"disks      {warning[0]}:"
        yield f"           {warning[1]}"
    if fuse := mount.get("fuse"):
        lacks = f"; this kernel lacks {', '.join(fuse['missing'])}" if fuse["missing"] else ""
        reason = fuse.get("reason", "mounted by an older version")
        yield f"fuse       {fuse['binding']} ({reason}){lacks}"


def sync(
    path: Annotated[
        Path | None, typer.Argument(metavar="PATH", help="Wait only for the mount with this path.")
    ] = None,
) -> None:
    """Wait until everything that you changed so far is stored on the servers."""
    mounts = mounts_of(path)
    errors = [error for record in mounts if (error := _sync(record))]
    if path is None:
        errors += [Refused(Code.NOT_FOUND, each.in_words()) for each in unmounted() if each.has_unsent]
    if errors:
        raise make_error(errors[0].code, "\n".join(clean(error.message) for error in errors))
    if not mounts:
        raise Refused(Code.NOT_FOUND, "nothing is mounted")


def _sync(record: MountRecord) -> CloudVergeError | None:
    """Returns the error, so that the other mounts are synced, too."""
    try:
        if reasons := show(ask(Path(record.socket), "sync")).get("not_sent"):
            raise Refused(Code.STALE, f"everything else is uploaded, but {reasons[-1]}")
    except CloudVergeError as error:
        return make_error(error.code, f"{record.mountpoint}: {error.message}")
    return None


def mounts_of(path: Path | None) -> list[MountRecord]:
    """The mount with this path; None: all mounts."""
    mounts = all_mounts()
    return mounts if path is None else [_mount_above(resolve(path), mounts)]


def _mount_above(path: Path, mounts: list[MountRecord]) -> MountRecord:
    if (record := mount_above(path, mounts)) is not None:
        return record
    raise Refused(Code.NOT_FOUND, f"{path} is not in one of your CloudVerge mounts")
