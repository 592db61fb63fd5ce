"""The first line of ``cv status``: all is well, or the most important problem and what to do about it. Pure.

It reads only the status that the mounts report (``process/statusreport.py``), and the problems that ``localcluster``
finds. Whatever it calls a problem makes ``cv status --check`` fail.
"""

from collections.abc import Callable, Sequence
from typing import Any, Final, NamedTuple, cast

from cloudverge_cli.commands.terminal import quoted
from cloudverge_client.status import MountStatus
from cloudverge_client.words.pendingwork import fetching_in_words, pending_in_words, size_in_words
from cloudverge_client.words.protection import backup_state

ALMOST_FULL: Final = 0.95
CLOCK_OFF_S: Final = 5.0

Status = dict[str, Any]


class Verdict(NamedTuple):
    """``text`` is one sentence. ``well``: nothing needs the user's attention."""

    well: bool
    text: str


def verdict(
    mounts: Sequence[MountStatus], unmounted: Sequence[str] = (), clusters: Sequence[Status] = ()
) -> Verdict:
    """The state of all mounts of a user, and of the clusters on this machine.

    ``unmounted``: the problems of mounts that do not run.
    """
    told = {problem for mount in mounts for problem in problems_of(mount)}
    troubles = [f"{mount['mountpoint']}: {found[0]}" for mount in mounts if (found := problems_of(mount))]
    troubles += unmounted
    for cluster in clusters:
        if news := [problem for problem in cluster["problems"] if problem not in told]:
            place = 0 if cluster["state"] == "stopped" else len(troubles)  # it is the cause of the others
            troubles.insert(place, f"the cluster in {cluster['folder']}: {news[0]}")
    if troubles:
        others = f" (and {len(troubles) - 1} more, see below)" if len(troubles) > 1 else ""
        return Verdict(False, troubles[0] + others)
    if not mounts:
        return Verdict(True, "nothing is mounted; cvmount DIR mounts your space")
    pending = [f"{left} at {mount['mountpoint']}" for mount in mounts if (left := pending_in_words(mount))]
    fetching = [f"{left} at {mount['mountpoint']}" for mount in mounts if (left := fetching_in_words(mount))]
    pins = f"; downloading for pins: {', '.join(fetching)}" if fetching else ""
    return Verdict(True, f"all is well: {_uploading(pending)}{pins}")


def all_problems(
    mounts: Sequence[MountStatus], unmounted: Sequence[str], clusters: Sequence[Status]
) -> list[str]:
    """Each problem once. The verdict names only the most important one."""
    of_mounts = (problem for mount in mounts for problem in problems_of(mount))
    of_clusters = (problem for cluster in clusters for problem in cluster["problems"])
    return list(dict.fromkeys([*of_mounts, *unmounted, *of_clusters]))


def _uploading(pending: list[str]) -> str:
    return f"uploading {', '.join(pending)}" if pending else "everything is uploaded"


def problems_of(mount: MountStatus) -> list[str]:
    """The problems of one mount, the most important first."""
    rules = () if mount.get("is_away") else _RULES  # the rules judge servers, whose state is unknown now
    found = [mount.get("right_ended", ""), *(rule(mount) for rule in rules), *mount["degraded"]]
    found += mount.get("problems", ())  # in the metaserver's words
    if mount.get("unknown") and not mount.get("right_ended"):
        found.append(f"it is not known yet whether your files can be read: {mount['unknown']}")
    if (backup := backup_state(mount)).is_problem:  # last, because the files themselves are well
        found.append(f"{backup.text}, or ask your administrator")
    return [problem for problem in dict.fromkeys(found) if problem]


def name_of(server: Status) -> str:
    """As in ``cv nodes``."""
    return str(server["label"])


def _files_unreadable(mount: MountStatus) -> str:
    if not mount.get("has_unreadable_files"):
        return ""
    if "mountpoint" not in mount:  # the answer to the operator is about all spaces
        return "some files cannot be read: cv fsck counts them, and cv doctor lists those of a space"
    return f"some files cannot be read: cv doctor {quoted(str(mount['mountpoint']))} lists them"


def _clocks_wrong(mount: MountStatus) -> str:
    return "; ".join(
        f"the clock of {name_of(server)} is {abs(off):.0f} s {'ahead' if off > 0 else 'behind'}: synchronize it"
        for server in mount.get("servers", [])
        if abs(off := server.get("clock_ahead_s") or 0) > CLOCK_OFF_S
    )


def _servers_away(mount: MountStatus) -> str:
    servers = mount.get("servers", [])
    silent = [name_of(server) for server in servers if server["state"] == "silent"]
    if not silent:
        return ""
    return (
        f"{len(silent)} of {len(servers)} storage servers do not answer: start {', '.join(silent)} again, "
        "or see cv remove-node --dead if the data is gone"
    )


def _servers_full(mount: MountStatus) -> str:
    servers = [server for server in mount.get("servers", []) if not server.get("bucket")]
    full = [name_of(server) for server in servers if server["state"] == "full"]
    if full and len(full) == len(servers):
        return "all storage servers are full: delete files, see what cv backups lists, or add a server (cv add-node)"
    # Only the operator is told the copies. A mount says by itself if too few servers take its uploads.
    with_room = sum(server["state"] not in ("full", "draining") for server in servers)
    if not full or with_room >= cast("Status", mount).get("most_copies", 0):
        return ""
    return f"some storage servers are full ({', '.join(full)}): delete files, or add a disk with cv add-disk"


def _quota_used_up(mount: MountStatus) -> str:
    used, quota = mount.get("used_bytes", 0), mount.get("quota_bytes", 0)
    if not quota or used < quota * ALMOST_FULL:
        return ""
    return f"{size_in_words(used)} of your {size_in_words(quota)} are used: delete files, or ask for a larger quota"


_RULES: Final[tuple[Callable[[MountStatus], str], ...]] = (
    _servers_away,
    _files_unreadable,
    _servers_full,
    _quota_used_up,
    _clocks_wrong,
)
