"""Finds out whether the disks of the chunkservers lack room for new contents. Pure.

The limits are numbers of free bytes, so a large disk that other programs keep at 90 % has enough room. Only on a small
disk, where these numbers would be most of it, are the limits shares of its size.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Final

from cloudverge_metaserver.chunks.placement import ServerState
from cloudverge_protocol.ids import CHUNK_BYTES, ServerId

NEEDED_BYTES: Final = 2 << 30  # writers can go on with this much while space is being freed
NEEDED_SHARE: Final = 0.15
NEEDED_BYTES_MIN: Final = CHUNK_BYTES + (1 << 20)  # a chunkserver without space for a chunk refuses writes
WARNING_BYTES: Final = 10 << 30
WARNING_SHARE: Final = 0.25
TIGHT_SHARE: Final = 0.25  # of its size that a server should have free


@dataclass(frozen=True, slots=True)
class Disk:
    """The chunkservers that share one disk. ``free_bytes`` excludes the reserve and the claims of open chunks."""

    servers: tuple[ServerState, ...]
    size_bytes: int

    @property
    def ids(self) -> tuple[ServerId, ...]:
        return tuple(each.server for each in self.servers)

    @property
    def free_bytes(self) -> int:
        return sum(each.free_bytes for each in self.servers)

    @property
    def needed_bytes(self) -> int:
        """The free space below which history gives way."""
        return max(NEEDED_BYTES_MIN, min(NEEDED_BYTES, int(NEEDED_SHARE * self.size_bytes)))

    @property
    def is_low(self) -> bool:
        """Whether a warning is due."""
        return self.free_bytes < max(self.needed_bytes, min(WARNING_BYTES, WARNING_SHARE * self.size_bytes))

    @property
    def is_tight(self) -> bool:
        """Whether cleaning frees small amounts, too. It must do so wherever history gives way (I33)."""
        return self.is_low or self.free_bytes < TIGHT_SHARE * self.size_bytes


def disks_of(servers: Sequence[tuple[ServerState, int]]) -> list[Disk]:
    """Group the servers that answer, each given with its size, by the free space that they share.

    A server that refuses chunks counts alone. It may have reached its own limit, and then space that the other servers
    of its disk have or gain does not help it.
    """
    sharing: dict[str | ServerId, list[tuple[ServerState, int]]] = {}
    for state, size_bytes in servers:
        if not state.silent:
            key = state.disk if state.disk and not state.full else state.server
            sharing.setdefault(key, []).append((state, size_bytes))
    return [
        Disk(tuple(state for state, _ in group), max(size for _, size in group)) for group in sharing.values()
    ]


@dataclass(frozen=True, slots=True)
class Shortage:
    """The disk that limits new contents has little room. ``servers``: all that are on disks with little room.

    ``refusing``: the disks without room for a chunk, if there are so many that no new chunk can be placed.
    ``spare_servers``: how many servers a new chunk can do without.
    """

    free_bytes: int
    needed_bytes: int
    servers: tuple[ServerId, ...] = ()
    refusing: tuple[Disk, ...] = ()
    spare_servers: int = 0

    @property
    def lacking_bytes(self) -> int:
        """0: there is still time for a warning."""
        return max(0, self.needed_bytes - self.free_bytes)

    def where_freeing_helps(self, freeable: Mapping[tuple[ServerId, ...], int]) -> "Shortage | None":
        """Leave out the disks that would still refuse chunks; None if no new chunk could be placed without them.

        ``freeable``: the bytes that could be freed on each of ``refusing``, by its ``ids``.
        """
        hopeless = {
            server
            for disk in self.refusing
            if disk.free_bytes + freeable[disk.ids] < CHUNK_BYTES
            for server in disk.ids
        }
        if len(hopeless) > self.spare_servers:
            return None
        return replace(self, servers=tuple(each for each in self.servers if each not in hopeless))


def shortage_of(disks: Sequence[Disk], copies: int) -> Shortage | None:
    """None if enough servers have room for ``copies`` copies, so one full server among many causes no shortage."""
    ranked = sorted(
        (disk for disk in disks for _ in disk.servers),
        key=lambda disk: (disk.is_low, disk.needed_bytes - disk.free_bytes),
    )[:copies]
    if not ranked or not (limiting := ranked[-1]).is_low:
        return None
    # When open chunks end, their claims are free, and count.
    refusing = tuple(disk for disk in disks if disk.free_bytes < CHUNK_BYTES)
    spare_servers = sum(len(disk.servers) for disk in disks) - len(ranked)
    return Shortage(
        limiting.free_bytes,
        limiting.needed_bytes,
        tuple(server for disk in disks if disk.is_low for server in disk.ids),
        refusing if sum(len(disk.servers) for disk in refusing) > spare_servers else (),
        spare_servers,
    )
