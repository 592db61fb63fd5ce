"""Finds out whether the disks of the chunkservers lack free space for new contents. Pure.

As a disk fills, it passes these limits:
- *tight*, below a quarter of its size: ``cleaning`` frees small amounts, too;
- *low*, below 10 GiB: users are told how much their history holds;
- *lacking*, below 2 GiB: the backup holds of daily backups end;
- *refusing*, below the size of a chunk: it takes no new chunks.

There is a ``Shortage`` only if too few servers are left for the copies of a new chunk. With two copies and three
servers on separate disks, one full disk is no shortage, but two are.

*Low* and *lacking* are numbers of free bytes, so a large disk that other programs keep at 90 % has enough space.
On a small disk, the limits are shares of its size, where that is less: 25 % for *low*, and 15 % for *lacking*.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

from cloudverge_metaserver.chunks.placement import CHUNK_AT_LEAST_BYTES, ServerState
from cloudverge_protocol.ids import CHUNK_BYTES, ServerId

NEEDED_BYTES: Final = 2 << 30  # writers can go on with this much while space is being freed
NEEDED_SHARE: Final = 0.15
NEEDED_BYTES_MIN: Final = CHUNK_BYTES + (1 << 20)  # a chunkserver without space for a chunk refuses writes
WARNING_BYTES: Final = 10 << 30
WARNING_SHARE: Final = 0.25
NOTICEABLE_SHARE: Final = 0.05
TIGHT_SHARE: Final = 0.25  # a disk is tight if less than this share of it is free


@dataclass(frozen=True, slots=True)
class Disk:
    """The chunkservers that share one disk.

    ``free_bytes`` excludes the space that they must leave free, and what their open chunks may still take.
    """

    servers: tuple[ServerState, ...]
    size_bytes: int

    @property
    def ids(self) -> tuple[ServerId, ...]:
        return tuple(each.server for each in self.servers)

    @property
    def copies(self) -> int:
        """How many copies of a new chunk its servers would take, if they had free space."""
        return sum(not each.draining for each in self.servers)

    @property
    def free_bytes(self) -> int:
        return sum(each.free_bytes for each in self.servers)

    @property
    def needed_bytes(self) -> int:
        """The free space below which backup holds end."""
        return max(NEEDED_BYTES_MIN, min(NEEDED_BYTES, int(NEEDED_SHARE * self.size_bytes)))

    @property
    def is_low(self) -> bool:
        """Whether a warning is due."""
        return self.free_bytes < max(self.needed_bytes, min(WARNING_BYTES, WARNING_SHARE * self.size_bytes))

    @property
    def is_tight(self) -> bool:
        """Whether cleaning frees small amounts, too.

        A low disk always counts as tight. Otherwise a user who follows the warning might free nothing there.
        """
        return self.is_low or self.free_bytes < TIGHT_SHARE * self.size_bytes


def disks_of(servers: Sequence[tuple[ServerState, int]]) -> list[Disk]:
    """Group the servers that answer, each given with its size, by the free space that they share.

    A server that has reached its own limit counts alone: space that the others on its disk gain does not help it.
    """
    sharing: dict[str | ServerId, list[tuple[ServerState, int]]] = {}
    for state, size_bytes in servers:
        if not state.silent:
            key = state.disk if state.disk and not state.is_at_limit else state.server
            sharing.setdefault(key, []).append((state, size_bytes))
    return [
        Disk(tuple(state for state, _ in group), max(size for _, size in group)) for group in sharing.values()
    ]


@dataclass(frozen=True, slots=True)
class Shortage:
    """Too few disks have enough free space for the copies of new contents.

    ``free_bytes`` and ``needed_bytes`` are those of the fullest disk that a new chunk would have to use. ``servers``:
    all servers on disks that are low.
    """

    free_bytes: int
    needed_bytes: int
    servers: tuple[ServerId, ...] = ()

    @property
    def lacking_bytes(self) -> int:
        """How much must be freed. It is 0 while the disk is only low, and a warning is enough."""
        return max(0, self.needed_bytes - self.free_bytes)

    @property
    def noticeable_bytes(self) -> int:
        """Freeing less than this is worth neither a warning nor the end of a backup hold."""
        return max(CHUNK_AT_LEAST_BYTES, int(NOTICEABLE_SHARE * self.free_bytes))


def shortage_of(disks: Sequence[Disk], *copy_counts: int) -> Shortage | None:
    """The shortage on these disks for spaces that keep ``copy_counts`` copies; None if enough servers have space.

    A draining server with free space counts, because cancelling its drain lets writers go on.
    """
    ranked = sorted(
        (
            disk
            for disk in disks
            for _ in range(disk.copies if disk.free_bytes < disk.needed_bytes else len(disk.servers))
        ),
        key=lambda disk: (disk.is_low, disk.free_bytes < CHUNK_BYTES, disk.needed_bytes - disk.free_bytes),
    )[: max(copy_counts, default=0)]
    if not ranked or not (limiting := ranked[-1]).is_low:
        return None
    low = tuple(server for disk in disks if disk.is_low and disk.copies for server in disk.ids)
    return Shortage(limiting.free_bytes, limiting.needed_bytes, low)
