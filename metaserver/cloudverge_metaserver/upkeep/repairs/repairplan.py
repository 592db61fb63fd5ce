"""Plans the repair of a sealed chunk. Pure.

A good replica counts if its server is not lost (silent for a long time, or about to be removed).

If there are too few: replicas with damaged blocks are repaired in place, replicas that missed the seal (*stale* ones)
are used again if they are complete, and the rest is copied to new servers. If there are enough: stale and surplus
replicas may be removed after the others have been verified. A machine or disk that is away may return, so it keeps its
replica if the other replicas are on fewer machines or disks than they should be.

Replicas on one machine are lost together, and so are those on one disk. So if they are on fewer machines or disks than
possible, another one gets a replica, and the next plan removes one of the others. Servers report a name for their disk,
which changes at a reboot. So no replica is moved because of a name that may be outdated (``is_disk_stale``).
"""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from functools import partial

from cloudverge_metaserver.chunks.durability import ReplicaState
from cloudverge_metaserver.chunks.placement import ServerState, choose
from cloudverge_protocol.ids import BLOCK_BYTES, ChunkId, Epoch, ServerId, SpaceId

WELL = frozenset((ReplicaState.GOOD, ReplicaState.UNTOLD))


@dataclass(frozen=True, slots=True)
class SealedChunk:
    """A sealed chunk and its replicas."""

    chunk: ChunkId
    space: SpaceId
    epoch: Epoch
    length: int
    wanted: int
    replicas: Mapping[ServerId, ReplicaState]
    is_cleaned: bool = False  # cleaning may have freed unused bytes, in which the replicas can then differ
    gateways: tuple[ServerState, ...] = ()  # running gateways from which its object in a bucket can be read
    # The servers that have other contents under this chunk's id. Repair leaves these copies alone.
    differing: frozenset[ServerId] = frozenset()


@dataclass(frozen=True, slots=True)
class RepairPlan:
    """The steps that repair one chunk, in their order. Each list may be empty."""

    chunk: SealedChunk
    # reachable replicas, the best first; a copy may take good blocks from each of them
    sources: tuple[ServerState, ...]
    mend: tuple[ServerState, ...]  # replicas with damaged blocks, which are fetched again
    take_back: tuple[ServerState, ...]  # stale replicas that may be whole
    copy_to: tuple[ServerState, ...]  # servers for the copies that are still missing then
    surplus: tuple[ServerId, ...]  # to be removed once the others are verified
    copies: int  # good replicas now
    holders: tuple[ServerState, ...] = ()  # all reachable servers with a replica, in any state


def plan_repair(
    chunk: SealedChunk,
    servers: Mapping[ServerId, ServerState],
    lost: Callable[[ServerId], bool],
    random: Callable[[], float],
) -> RepairPlan:
    """The steps for ``chunk`` now."""

    def answering(*states: ReplicaState) -> tuple[ServerState, ...]:
        held = (servers[s] for s, state in chunk.replicas.items() if state in states and s in servers)
        return tuple(server for server in held if not server.silent)

    good = [s for s, state in chunk.replicas.items() if state in WELL and not lost(s)]
    well, bad, stale = answering(*WELL), answering(ReplicaState.BAD), answering(ReplicaState.STALE)
    missing, holders = chunk.wanted - len(good), (*well, *bad, *stale)
    beside = [servers[s] for s in good if s in servers]
    usable = (s for s in servers.values() if s.takes_more and s.server not in chunk.differing)
    roomy = [s for s in usable if s.free_bytes >= chunk.length + BLOCK_BYTES]
    if missing <= 0:
        if well and (further := _further(beside, roomy, chunk.wanted, random)):
            return RepairPlan(chunk, well, (), (), further, (), len(good), holders)
        return RepairPlan(chunk, well, (), (), (), _surplus(chunk, well, servers, lost), len(good), holders)
    fresh = [s for s in roomy if s.server not in chunk.replicas]
    chosen = choose(fresh, missing, beside, random)
    sources = (*well, *chunk.gateways, *bad, *stale)
    copy_to = tuple([*chosen, *stale][:missing]) if sources else ()
    return RepairPlan(chunk, sources, bad, stale, copy_to, (), len(good), holders)


def further_places(
    held: Sequence[ServerState], roomy: Sequence[ServerState], wanted: int
) -> list[ServerState]:
    """The servers on which one more replica would spread the chunk over more machines, or else over more disks.

    ``held``: the servers that have its replicas. ``roomy``: the candidates, which have free space.
    """
    hosts, disks = {s.host for s in held}, {s.on_disk for s in held}
    if len(hosts) < wanted and (apart := [s for s in roomy if s.host not in hosts]):
        return apart
    if len(disks) >= wanted:
        return []
    unsure = {s.host for s in held if s.is_disk_stale or not s.disk}
    return [
        s for s in roomy if s.disk and not s.is_disk_stale and s.host not in unsure and s.on_disk not in disks
    ]


def _further(
    held: Sequence[ServerState], roomy: Sequence[ServerState], wanted: int, random: Callable[[], float]
) -> tuple[ServerState, ...]:
    chosen: list[ServerState] = []
    while places := further_places([*held, *chosen], roomy, wanted):
        chosen += choose(places, 1, [*held, *chosen], random)
    return tuple(chosen)


def _surplus(
    chunk: SealedChunk,
    well: Sequence[ServerState],
    servers: Mapping[ServerId, ServerState],
    lost: Callable[[ServerId], bool],
) -> tuple[ServerId, ...]:
    """Replicas that are bad, stale or on a lost server, and good ones beyond R.

    Those that stay are on as many hosts as possible, then on as many disks, then on the servers with the most free
    space.
    """
    staying = [s for s in well if not lost(s.server)]
    hosts, disks = {s.host for s in staying}, {s.on_disk for s in staying}

    def is_apart(server: ServerId) -> bool:
        away = servers.get(server)
        if away is None or away.draining:
            return False
        if away.host not in hosts and len(hosts) < chunk.wanted:
            return True
        # If a reboot has renamed the disks, this errs towards keeping the replica.
        return away.on_disk not in disks and len(disks) < chunk.wanted

    useless = [s for s, state in chunk.replicas.items() if state not in WELL or (lost(s) and not is_apart(s))]
    if any(s.is_disk_stale for s in staying):
        return tuple(useless)
    for count in range(min(chunk.wanted, len(staying))):
        kept = staying[:count]
        staying[count:] = sorted(staying[count:], key=partial(_rank, kept))
    return (*useless, *(s.server for s in staying[chunk.wanted :]))


def _rank(kept: Sequence[ServerState], server: ServerState) -> tuple[int, int, int, ServerId]:
    """A sort key that prefers a server on another disk and host than the ``kept`` ones, then more free space."""
    on_host = sum(s.host == server.host for s in kept)
    on_disk = sum(s.on_disk == server.on_disk for s in kept)
    return on_disk, on_host, -server.free_bytes, server.server


def is_idle(plan: RepairPlan) -> bool:
    """Whether there is nothing to do now."""
    return not (plan.mend or plan.take_back or plan.copy_to or plan.surplus)


def by_urgency(plans: Sequence[RepairPlan]) -> list[RepairPlan]:
    """Fewest copies first."""
    return sorted(plans, key=lambda plan: (plan.copies, plan.chunk.chunk))
