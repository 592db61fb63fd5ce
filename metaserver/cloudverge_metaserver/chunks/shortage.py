"""Finds out whether the disks of the chunkservers lack free space for new contents. Pure.

As a disk fills, it passes these limits:
- *tight*, below a quarter of its size: ``cleaning`` frees small amounts, too;
- *low*, below 10 GiB: users are warned that history is at risk;
- *lacking*, below 2 GiB: history is deleted early, and backup holds end;
- *refusing*, below the size of a chunk: it takes no new chunks.

There is a ``Shortage`` only if too few servers are left for the copies of a new chunk. With two copies and three
servers on separate disks, one full disk is no shortage, but two are.

The limits for history are numbers of free bytes, so a large disk that other programs keep at 90 % has enough space.
On a small disk, the limits are shares of its size, where that is less: 25 % for *low*, and 15 % for *lacking*.
"""

import math
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Final

from cloudverge_metaserver.chunks.placement import ServerState
from cloudverge_protocol.ids import CHUNK_BYTES, ServerId

NEEDED_BYTES: Final = 2 << 30  # writers can go on with this much while space is being freed
NEEDED_SHARE: Final = 0.15
NEEDED_BYTES_MIN: Final = CHUNK_BYTES + (1 << 20)  # a chunkserver without space for a chunk refuses writes
WARNING_BYTES: Final = 10 << 30
WARNING_SHARE: Final = 0.25
# A server can have a size limit of its own. No history is deleted for a server that exceeds it by more than this. That
# happens only if the operator has lowered the limit, perhaps by mistake. What a large deletion frees is known only
# roughly, so all history could go without bringing the server below its limit.
OVER_LIMIT_BYTES_MAX: Final = 2 * CHUNK_BYTES
TIGHT_SHARE: Final = 0.25  # a disk is tight if less than this share of it is free


@dataclass(frozen=True, slots=True)
class Disk:
    """The chunkservers that share one disk.

    ``free_bytes`` excludes the space that they must leave free, and what their open chunks may still take.
    """

    servers: tuple[ServerState, ...]
    size_bytes: int
    over_limit: frozenset[ServerId] = frozenset()  # no history is deleted to bring these below their limits

    @property
    def ids(self) -> tuple[ServerId, ...]:
        return tuple(each.server for each in self.servers)

    @property
    def copies(self) -> int:
        """How many copies of a new chunk its servers would take, if they had free space."""
        return sum(not each.draining and each.server not in self.over_limit for each in self.servers)

    @property
    def free_bytes(self) -> int:
        return sum(each.free_bytes for each in self.servers)

    @property
    def needed_bytes(self) -> int:
        """The free space below which history is deleted early."""
        return max(NEEDED_BYTES_MIN, min(NEEDED_BYTES, int(NEEDED_SHARE * self.size_bytes)))

    @property
    def is_low(self) -> bool:
        """Whether a warning is due."""
        return self.free_bytes < max(self.needed_bytes, min(WARNING_BYTES, WARNING_SHARE * self.size_bytes))

    @property
    def is_tight(self) -> bool:
        """Whether cleaning frees small amounts, too.

        A low disk always counts as tight. Otherwise history that is deleted early might free nothing there (I33).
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
    all servers on disks that are low. ``disks`` and ``copy_counts`` are the arguments of ``shortage_of``.
    """

    free_bytes: int
    needed_bytes: int
    servers: tuple[ServerId, ...] = ()
    disks: Sequence[Disk] = field(default=(), compare=False)
    copy_counts: Sequence[int] = field(default=(), compare=False)

    @property
    def lacking_bytes(self) -> int:
        """How much must be freed. It is 0 while the disk is only low, and a warning is enough."""
        return max(0, self.needed_bytes - self.free_bytes)

    @property
    def refusing(self) -> list[Disk]:
        """The disks that have no space for a chunk; none while ``lacking_bytes`` is 0.

        Open chunks count with their maximum size.
        """
        return [disk for disk in self.disks if self.lacking_bytes and disk.free_bytes < CHUNK_BYTES]

    @property
    def for_a_chunk_bytes(self) -> int:
        """The most that a server of ``refusing`` must gain, before it takes a chunk again."""
        return max(
            (
                max(NEEDED_BYTES_MIN - disk.free_bytes, each.over_limit_bytes)
                for disk in self.refusing
                for each in disk.servers
                if each.server not in disk.over_limit
            ),
            default=0,
        )

    @property
    def to_measure(self) -> set[tuple[ServerId, ...]]:
        """The groups of servers for which to measure whether deleting history would let them take a chunk.

        These are the servers of each disk in ``refusing``, and singly those of them that exceed their own limit.
        """
        alone = {(each.server,) for disk in self.refusing for each in disk.servers if each.over_limit_bytes}
        return alone | {disk.ids for disk in self.refusing}

    def where_freeing_helps(self, freeable: Mapping[tuple[ServerId, ...], int]) -> Shortage | None:
        """The shortage without the disks and servers that would take no chunk even after all their history is gone.

        Spaces that need more servers than are left do not count, because no deletion lets them write.
        ``freeable``: the bytes that could be freed on each of ``to_measure``.
        """
        usable = self._usable(freeable)
        most = sum(disk.copies for disk in usable)
        return shortage_of(usable, *(copies for copies in self.copy_counts if copies <= most))

    def with_room_after(self, freeable: Mapping[tuple[ServerId, ...], int]) -> set[ServerId]:
        """The servers that have space for a chunk once ``freeable`` is freed."""
        return {each for disk in self._usable(freeable) for each in disk.ids if each not in disk.over_limit}

    def _usable(self, freeable: Mapping[tuple[ServerId, ...], int]) -> list[Disk]:
        return [
            replace(disk, over_limit=_staying_over_limit(disk, freeable))
            for disk in self.disks
            if disk.free_bytes + freeable.get(disk.ids, CHUNK_BYTES) >= CHUNK_BYTES
        ]


def _staying_over_limit(disk: Disk, freeable: Mapping[tuple[ServerId, ...], int]) -> frozenset[ServerId]:
    return frozenset(
        each.server
        for each in disk.servers
        if each.over_limit_bytes > min(OVER_LIMIT_BYTES_MAX, freeable.get((each.server,), math.inf))
    )


def shortage_of(disks: Sequence[Disk], *copy_counts: int) -> Shortage | None:
    """The shortage on these disks for spaces that keep ``copy_counts`` copies; None if enough servers have space.

    A draining server with free space counts, because cancelling its drain lets writers go on without losing history.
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
    return Shortage(limiting.free_bytes, limiting.needed_bytes, low, disks, copy_counts)
