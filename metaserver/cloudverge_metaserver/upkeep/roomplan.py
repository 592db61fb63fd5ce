"""Decides which history is deleted early when the disks lack room (I33). Pure.

All sizes are the bytes that a deletion would free on the disks with little room, with all their copies.
"""

from collections.abc import Mapping
from typing import Final, NamedTuple

from cloudverge_metaserver.chunks.placement import CHUNK_AT_LEAST_BYTES
from cloudverge_metaserver.chunks.shortage import Shortage
from cloudverge_protocol.ids import SpaceId

NOTICEABLE: Final = 0.05  # of the free space


class Freeable(NamedTuple):
    """What could be freed.

    ``held_bytes``: deleted contents that only daily backups still keep. ``holds``: how much of this each backup keeps,
    the oldest backup first. ``history``: the trash and the earlier states of each space, without named snapshots.
    """

    held_bytes: int
    holds: Mapping[str, int]
    history: Mapping[SpaceId, int]

    @property
    def total_bytes(self) -> int:
        return self.held_bytes + sum(self.history.values())


class Plan(NamedTuple):
    """End the ``hold`` of a backup, or delete the oldest history of ``spaces`` until ``wanted_bytes`` are released."""

    warns: bool = False
    hold: str = ""
    spaces: tuple[SpaceId, ...] = ()
    wanted_bytes: int = 0


def plan_room(shortage: Shortage, freeable: Freeable, coming_bytes: int = 0) -> Plan:
    """The next step. ``coming_bytes`` were released a moment ago, and the servers do not report them as free yet."""
    noticeable = max(CHUNK_AT_LEAST_BYTES, int(NOTICEABLE * shortage.free_bytes))
    if freeable.total_bytes < max(noticeable, shortage.least_bytes):
        return Plan()
    if shortage.lacking_bytes <= coming_bytes:
        return Plan(warns=True)
    sizes: dict[SpaceId | None, int] = {None: freeable.held_bytes}
    sizes.update(freeable.history.items())
    sources = _worth_deleting(sizes, noticeable)
    if None in sources and freeable.holds:  # users cannot see these contents any more, so they go first
        least = NOTICEABLE * max(freeable.holds.values())
        return Plan(warns=True, hold=next(name for name, size in freeable.holds.items() if size >= least))
    return Plan(
        warns=True,
        spaces=tuple(each for each in sources if each is not None),
        wanted_bytes=max(noticeable, shortage.lacking_bytes - coming_bytes),
    )


def _worth_deleting(sizes: Mapping[SpaceId | None, int], noticeable: int) -> list[SpaceId | None]:
    """The largest first, without the smallest ones, which together would free nothing noticeable."""
    found, left = [], sum(sizes.values())
    for source in sorted(sizes, key=sizes.__getitem__, reverse=True):
        if left < noticeable:
            break
        found.append(source)
        left -= sizes[source]
    return found
