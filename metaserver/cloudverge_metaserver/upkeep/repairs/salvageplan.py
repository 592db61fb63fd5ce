"""Plans the partial copies of a chunk of which no running server has a whole replica. Pure.

A *partial copy* lacks the lost blocks. A block is lost, for now, if no server that answers has it. All other blocks get
as many copies as the chunk should have. Sets of blocks are integers, with one bit for each block.
"""

from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass
from functools import reduce
from operator import or_

from cloudverge_metaserver.chunks.placement import ServerState, choose
from cloudverge_metaserver.upkeep.repairs.repairplan import WELL, SealedChunk
from cloudverge_protocol.ids import BLOCK_BYTES, ServerId


@dataclass(frozen=True, slots=True)
class Partial:
    """The blocks of a chunk that are lost, and the servers that have all others."""

    lost: tuple[int, ...]
    holders: tuple[ServerId, ...]


@dataclass(frozen=True, slots=True)
class SalvagePlan:
    """The partial copies to make: ``targets`` are tried in their order, until ``missing`` of them have a copy."""

    now: Partial
    missing: int
    targets: tuple[ServerState, ...]


def good_blocks(length: int, held_length: int, bad: Collection[int]) -> int:
    """The blocks of a chunk of ``length`` bytes that a replica has. A block that it has only in part does not count."""
    count = -(-length // BLOCK_BYTES) if held_length >= length else held_length // BLOCK_BYTES
    return sum(1 << block for block in {*range(count)}.difference(bad))


def plan_salvage(
    chunk: SealedChunk,
    good: Mapping[ServerId, int],
    before: Partial | None,
    servers: Mapping[ServerId, ServerState],
    leaving: Collection[ServerId],
    random: Callable[[], float],
) -> SalvagePlan:
    """Find the lost blocks of a chunk, and choose servers for copies of its other blocks.

    ``good``: the good blocks of each server and gateway that has answered. ``before``: the result of the last plan.
    """
    available = reduce(or_, good.values(), 0)
    lost = tuple(block for block in range(-(-chunk.length // BLOCK_BYTES)) if not available >> block & 1)
    held = {server: blocks for server, blocks in good.items() if server in chunk.replicas}
    holders = [server for server, blocks in held.items() if blocks == available]
    # A server that had all good blocks in the last plan still counts while it does not answer, so that the restart of a
    # server causes no further copy.
    if before is not None and {*before.lost} <= {*lost}:
        holders += [server for server in before.holders if server not in good and server in chunk.replicas]
    whole = [server for server, state in chunk.replicas.items() if state in WELL and server not in good]
    staying = [servers[s] for s in {*holders, *whole} if s in servers and s not in leaving]
    lacking = sorted(held.keys() - holders, key=lambda server: (-held[server].bit_count(), server))
    in_place = [servers[s] for s in lacking if s in servers and s not in leaving]
    fresh = _with_room(chunk, list(servers.values()))
    targets = (*in_place, *choose(fresh, len(fresh), staying, random))
    return SalvagePlan(Partial(lost, tuple(sorted(holders))), chunk.wanted - len(staying), targets)


def _with_room(chunk: SealedChunk, servers: Sequence[ServerState]) -> list[ServerState]:
    others = (s for s in servers if s.server not in chunk.replicas and s.server not in chunk.differing)
    return [s for s in others if s.takes_more and s.free_bytes >= chunk.length + BLOCK_BYTES]
