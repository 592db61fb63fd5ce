"""Decides which history is deleted early when the disks lack room (I33). Pure.

All sizes are the bytes that a deletion would free on the disks with little room, with all their copies.
"""

import math
from collections.abc import Mapping
from typing import Final, NamedTuple

from cloudverge_metaserver.chunks.placement import CHUNK_AT_LEAST_BYTES
from cloudverge_metaserver.chunks.shortage import Shortage
from cloudverge_protocol.ids import CHUNK_BYTES, SpaceId

NOTICEABLE: Final = 0.05  # of the free space, or of the space that is lacking
REPORTED_AFTER_S: Final = 9.0  # the heartbeats of the servers have reported freed space by then
WAIT_MAX_S: Final = 900.0
# For each server with little room. It is above the noise in the free space, so that ``stepcheck`` can see the gain.
FIRST_STEP_BYTES: Final = 32 << 20
STEP_GROWTH: Final = 4  # after a step that has made room, so that writers need not wait for many small ones


class Freeable(NamedTuple):
    """What could be freed.

    ``held_bytes``: deleted contents that only daily backups still keep. ``holds``: how much of this each backup keeps,
    the oldest backup first. ``history``: the trash and the earlier states of each space, without named snapshots.
    ``released_bytes``: contents that nothing keeps any more, and that the background jobs have yet to free.
    These sizes include estimates. ``counted_bytes``: what ending all holds and deleting all history frees, from counted
    pages alone. ``rest_bytes``: how much less is freed at worst if the history goes in steps.
    """

    held_bytes: int
    holds: Mapping[str, int]
    history: Mapping[SpaceId, int]
    released_bytes: int = 0
    counted_bytes: int = 0
    rest_bytes: int = 0

    @property
    def total_bytes(self) -> int:
        return self.held_bytes + sum(self.history.values())

    def sure_bytes(self, *, in_steps: bool) -> int:
        """What a disk without room for a chunk gains at least. ``plan_room`` spares what is not noticeable."""
        return max(0, self.counted_bytes - _noticeable(CHUNK_BYTES) - (self.rest_bytes if in_steps else 0))


class Plan(NamedTuple):
    """End the ``hold`` of a backup, or delete the oldest history of ``spaces`` until ``wanted_bytes`` will be freed."""

    warns: bool = False
    hold: str = ""
    spaces: tuple[SpaceId, ...] = ()
    wanted_bytes: int = 0


class Wait(NamedTuple):
    """Lasts until released space has been freed, and the servers have had ``report_s`` to report that.

    Freeing can fail for good, and users can release more all the time. So a wait ends after ``WAIT_MAX_S`` (I23).
    """

    began_s: float = -math.inf
    freed_s: float = -math.inf  # since then, nothing noticeable is left to free; infinite while something is
    report_s: float = REPORTED_AFTER_S

    def after_seeing(self, released_bytes: int, wanted_bytes: int, now_s: float) -> "Wait":
        """The state after a measurement. Released space counts if it is a noticeable part of ``wanted_bytes``."""
        if 0 < NOTICEABLE * wanted_bytes <= released_bytes:
            began_s = self.began_s if now_s < self.freed_s + self.report_s else now_s
            return self._replace(began_s=began_s, freed_s=math.inf)
        return self._replace(freed_s=min(self.freed_s, now_s))

    def lasts(self, now_s: float) -> bool:
        """Whether the space may still arrive."""
        return now_s < min(self.began_s + WAIT_MAX_S, self.freed_s + self.report_s)


def plan_room(shortage: Shortage, freeable: Freeable, proven_bytes: int = 0) -> Plan:
    """The next step, which is taken when no ``Wait`` lasts. ``shortage`` comes from ``where_freeing_helps``.

    ``proven_bytes``: the size of the last step in this shortage, if that has made room.
    """
    noticeable = _noticeable(shortage.free_bytes)
    if freeable.total_bytes < noticeable:
        return Plan()
    if not shortage.lacking_bytes:
        return Plan(warns=True)
    sizes: dict[SpaceId | None, int] = {None: freeable.held_bytes}
    sizes.update(freeable.history.items())
    sources = _worth_deleting(sizes, noticeable)
    if None in sources and freeable.holds:  # users cannot see these contents any more, so they go first
        least = NOTICEABLE * max(freeable.holds.values())
        return Plan(warns=True, hold=next(name for name, size in freeable.holds.items() if size >= least))
    # A step that leaves writers refused would cost history without helping them.
    for_a_chunk = min(shortage.lacking_bytes, shortage.for_a_chunk_bytes * len(shortage.servers))
    smallest = max(noticeable, FIRST_STEP_BYTES * len(shortage.servers), for_a_chunk)
    return Plan(
        warns=True,
        spaces=tuple(each for each in sources if each is not None),
        wanted_bytes=max(smallest, min(shortage.lacking_bytes, STEP_GROWTH * proven_bytes)),
    )


def _noticeable(free_bytes: int) -> int:
    return max(CHUNK_AT_LEAST_BYTES, int(NOTICEABLE * free_bytes))


def _worth_deleting(sizes: Mapping[SpaceId | None, int], noticeable: int) -> list[SpaceId | None]:
    """The largest first, without the smallest ones, which together would free nothing noticeable."""
    found, left = [], sum(sizes.values())
    for source in sorted(sizes, key=sizes.__getitem__, reverse=True):
        if left < noticeable:
            break
        found.append(source)
        left -= sizes[source]
    return found
