"""Tells why missing copies have not been made yet, for ``cv repairs``. Pure. It follows the rules of ``repairplan``."""

from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Literal

from cloudverge_metaserver.chunks.counts import Lack
from cloudverge_metaserver.chunks.servers import ServerRow
from cloudverge_protocol.ids import BLOCK_BYTES

# Why chunks lack copies. due: repair is working on them. server_away: a silent server may still return. no_target: no
# server can take a copy. bucket_away: the chunks are in a bucket, so they get no replicas, but the bucket cannot be
# reached.
Reason = Literal["due", "server_away", "no_target", "bucket_away"]


@dataclass(slots=True)
class Wait:
    """The chunks that lack copies for one reason.

    ``begins_in_s``: for "server_away", the time until repair gives up waiting for the first of the servers.
    """

    reason: Reason
    chunks: int = 0
    missing_bytes: int = 0
    servers: list[str] = field(default_factory=list)  # the silent servers that have copies of these chunks
    begins_in_s: float | None = None


def explain(
    lacks: Iterable[Lack], rows: Sequence[ServerRow], lost_in_s: Callable[[ServerRow], float]
) -> list[Wait]:
    """One entry for each reason. ``lost_in_s``: the time until the replicas of a silent server are replaced."""
    servers: dict[int, ServerRow] = {row.state.server: row for row in rows}
    waits: dict[Reason, Wait] = {}
    for lack in lacks:
        holders = [servers[each] for each in lack.holders if each in servers]
        silent = [row for row in holders if row.state.silent]
        reason = _reason(lack, holders, servers)
        wait = waits.setdefault(reason, Wait(reason))
        wait.chunks += lack.chunks
        wait.missing_bytes += lack.missing_bytes
        wait.servers = sorted({*wait.servers, *(row.label for row in silent)})
        if reason == "server_away":
            soonest_s = min(lost_in_s(row) for row in silent if _counts(row))
            wait.begins_in_s = soonest_s if wait.begins_in_s is None else min(soonest_s, wait.begins_in_s)
    return list(waits.values())


def _reason(lack: Lack, holders: Sequence[ServerRow], servers: Mapping[int, ServerRow]) -> Reason:
    if lack.is_in_bucket:
        return "bucket_away"
    counting = [row for row in holders if _counts(row)]
    is_complete = len(counting) >= lack.wanted
    if is_complete and not any(row.state.silent for row in counting):
        return "due"  # the server has returned since the chunks were counted
    if not any(_takes(row, lack) for row in servers.values()):
        return "no_target"
    return "server_away" if is_complete and lack.is_sealed else "due"


def _counts(row: ServerRow) -> bool:
    return not row.lost and not row.state.draining


def _takes(row: ServerRow, lack: Lack) -> bool:
    state = row.state
    if state.server in lack.mendable:  # a damaged or stale replica is fetched again in its place
        return not state.silent and not state.draining
    has_space = state.free_bytes >= lack.smallest_bytes + BLOCK_BYTES
    return state.server not in lack.holders and state.takes_more and has_space
