"""Selects the servers for a new replica. Pure: the state of the servers and a random function are passed in.

Servers that are full, silent or being removed are left out. Servers with which the requesting mount has just had
failures are left out, too, if there are enough others. Among the rest, the choice is random, weighted by free space and
by the number of open chunks. If possible, each replica is on another host, then in another rack, then on another disk.
"""

from collections.abc import Callable, Collection, Sequence
from dataclasses import dataclass
from statistics import median
from typing import Final

from cloudverge_protocol.errors import Code, NoRoom, Unavailable
from cloudverge_protocol.ids import BLOCK_BYTES, CHUNK_BYTES, ServerId
from cloudverge_protocol.messages import Place
from cloudverge_protocol.plurals import count_in_words

CHUNK_AT_LEAST_BYTES: Final = 1024 * 1024  # smaller chunks are not worth their cost
MEDIANS_MAX: Final = 8  # A server's free space counts for at most this many times the candidates' median.


@dataclass(frozen=True, slots=True)
class ServerState:
    """A chunkserver. ``free_bytes`` excludes the maximum sizes of chunks allocated since its last heartbeat."""

    server: ServerId
    host: str
    port: int
    rack: str
    free_bytes: int
    open_chunks: int = 0
    full: bool = False
    draining: bool = False
    silent: bool = False
    disk: str = ""  # the same for servers that share a file system, and so its free space; "": unknown
    is_disk_stale: bool = False  # ``disk`` may be outdated, because a reboot changes the names of disks.
    is_at_limit: bool = False  # it has reached its configured size limit, although its disk has free space

    @property
    def drive(self) -> str:
        """The name of the physical disk. It is equal for servers on two partitions, which fail together."""
        return self.disk.partition("/")[0]

    @property
    def on_disk(self) -> tuple[str, str]:
        """A key that is equal for servers on one disk.

        Servers on one machine with unknown disks count as sharing one.
        """
        return self.host, self.drive

    @property
    def place(self) -> Place:
        """Its address."""
        return Place(self.server, self.host, self.port)

    @property
    def takes_more(self) -> bool:
        """Whether new data may be stored there."""
        return not (self.full or self.draining or self.silent)


@dataclass(frozen=True, slots=True)
class Placement:
    """The servers of a new chunk, in the order in which they pass on appended bytes, and its maximum size."""

    servers: tuple[ServerState, ...]
    limit: int


def place_chunk(
    servers: Sequence[ServerState],
    replicas: int,
    avoid: Collection[ServerId],
    random: Callable[[], float],
    most_bytes: int = CHUNK_BYTES,
) -> Placement:
    """Select servers for a chunk with ``replicas`` copies; raises Unavailable or NoRoom if there are too few."""
    alive = [s for s in servers if not s.silent]
    if len(alive) < replicas:
        raise Unavailable(
            Code.UNAVAILABLE,
            f"each chunk needs {count_in_words(replicas, 'chunkserver')}, "
            f"but only {len(alive)} of {len(servers)} answer{'s' * (len(alive) == 1)}",
        )
    roomy = [s for s in alive if s.takes_more and s.free_bytes >= CHUNK_AT_LEAST_BYTES]
    if len(roomy) < replicas:
        raise NoRoom(
            Code.NO_SPACE,
            f"each chunk needs {count_in_words(replicas, 'chunkserver')} with free space, "
            f"but only {count_in_words(len(roomy), 'has', 'have')} some",
        )
    pool = _preferred(roomy, replicas, avoid, min(most_bytes, CHUNK_BYTES))
    chosen = choose(pool, replicas, (), random)
    limit = min(CHUNK_BYTES, most_bytes, *(s.free_bytes for s in chosen))
    return Placement(tuple(chosen), max(BLOCK_BYTES, limit - limit % BLOCK_BYTES))


def _preferred(
    servers: list[ServerState], replicas: int, avoid: Collection[ServerId], wanted_bytes: int
) -> list[ServerState]:
    """Servers without recent failures and with space for a whole chunk, if there are enough of them."""
    trusted = [s for s in servers if s.server not in avoid]
    if len(trusted) < replicas:
        trusted = servers
    whole = [s for s in trusted if s.free_bytes >= wanted_bytes]
    if len(whole) >= replicas:
        return whole
    return sorted(trusted, key=lambda s: -s.free_bytes)[: max(replicas, len(whole))]


def choose(
    pool: Sequence[ServerState], count: int, beside: Sequence[ServerState], random: Callable[[], float]
) -> list[ServerState]:
    """``count`` servers of ``pool`` (all, if it has fewer) for replicas in addition to those on ``beside``."""
    chosen: list[ServerState] = []
    while len(chosen) < count:
        taken = {s.server for s in chosen}
        left = [s for s in pool if s.server not in taken]
        if not left:
            break
        others = [*beside, *chosen]
        chosen.append(_draw(_apart(left, others), random()))
    return chosen


def _apart(candidates: list[ServerState], others: Sequence[ServerState]) -> list[ServerState]:
    """The candidates on other hosts, then in other racks, then on other disks than ``others``, if there are any."""
    hosts, racks, disks = {s.host for s in others}, {s.rack for s in others}, {s.drive for s in others}
    candidates = [s for s in candidates if s.host not in hosts] or candidates
    candidates = [s for s in candidates if s.rack not in racks] or candidates
    return [s for s in candidates if s.drive not in disks] or candidates


def _draw(candidates: list[ServerState], point: float) -> ServerState:
    # Cap the weights, so that a server cannot attract all chunks by reporting a huge free space.
    most = MEDIANS_MAX * median(s.free_bytes for s in candidates)
    weights = [max(1, min(most, s.free_bytes)) / (1 + s.open_chunks) for s in candidates]
    rest = point * sum(weights)
    for candidate, weight in zip(candidates, weights, strict=True):
        rest -= weight
        if rest < 0:
            return candidate
    return candidates[-1]
