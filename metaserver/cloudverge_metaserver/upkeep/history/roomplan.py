"""Decides what to give up next when the disks lack free space (I33). Pure. ``makingroom`` carries out the plan.

Deleted history is gone for good, so the plan gives up the least valuable contents first, and few at a time:
1. If all history and backup holds together would free nothing noticeable, nothing is deleted, and nobody is warned.
2. If the disks are low on space but do not lack any yet, there is only a warning.
3. Backup holds end first, the oldest first, because users cannot see these contents any more.
4. Then history goes, beginning with the space that has the most. The first step is small, because the disk may not get
   the space back (``stepcheck``). Each step that has worked allows a larger one.

For example, a disk with one chunkserver has 500 MiB free, and needs 2 GiB. No backup holds anything. Ann's space has 10
GiB of history, and Bob's 5 MiB. Bob loses nothing, because 5 MiB is not noticeable. Ann loses 32 MiB, then 128 MiB,
then 512 MiB, and then what is still lacking.

All sizes are the bytes that a deletion would free on the disks that are low on space, with all their copies.
"""

import math
from collections.abc import Mapping
from typing import Final, NamedTuple

from cloudverge_metaserver.chunks.placement import CHUNK_AT_LEAST_BYTES
from cloudverge_metaserver.chunks.shortage import Shortage
from cloudverge_protocol.ids import CHUNK_BYTES, SpaceId

# An amount is *noticeable* if it is at least this share of the free space, and at least ``CHUNK_AT_LEAST_BYTES``.
# ``Wait`` uses the same share of the wanted space, and ``plan_room`` of the most that one backup keeps.
NOTICEABLE: Final = 0.05
REPORTED_AFTER_S: Final = 9.0  # freed space shows in the servers' heartbeats within this time
WAIT_MAX_S: Final = 900.0
# The size of the first step, for each server that is low on space. It is larger than the usual fluctuation of the free
# space, so that ``stepcheck`` can see the gain.
FIRST_STEP_BYTES: Final = 32 << 20
# A step may be this many times as large as the last successful one, so that writers need not wait for many small ones.
STEP_GROWTH: Final = 4


class Freeable(NamedTuple):
    """What could be freed.

    ``held_bytes``: deleted contents that only daily backups still keep. ``holds``: how much of this each backup keeps,
    the oldest backup first. ``history``: the trash and the earlier states of each space, without named snapshots.
    ``released_bytes``: contents that nothing keeps any more, and that the background jobs have yet to free.
    These sizes include estimates. ``counted_bytes``: what ending all holds and deleting all history frees, without any
    estimates. ``rest_bytes``: how much less is freed at worst if the history goes in steps, because ``cleaning`` skips
    a chunk in which the last step leaves only a little unused.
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
        """The bytes that a full disk is sure to gain if all holds and history go.

        This excludes the small amounts that ``plan_room`` leaves because they are not noticeable.
        """
        return max(0, self.counted_bytes - _noticeable(CHUNK_BYTES) - (self.rest_bytes if in_steps else 0))


class Plan(NamedTuple):
    """The next step: end the hold of the backup named ``hold``, or delete the oldest history of ``spaces`` until
    ``wanted_bytes`` will be freed.

    ``warns``: users are told that their history is at risk.
    """

    warns: bool = False
    hold: str = ""
    spaces: tuple[SpaceId, ...] = ()
    wanted_bytes: int = 0


class Wait(NamedTuple):
    """The wait before the next step, while space that nothing needs any more is still being freed.

    It lasts until the background jobs have freed that space, and the servers have had ``report_s`` to report it.
    Freeing can fail for good, and users can delete more all the time. So a wait ends after ``WAIT_MAX_S`` (I23).
    """

    began_s: float = -math.inf
    # The time since which nothing noticeable is left to free. It is infinite while something is left.
    freed_s: float = -math.inf
    report_s: float = REPORTED_AFTER_S

    def after_seeing(self, released_bytes: int, wanted_bytes: int, now_s: float) -> Wait:
        """Return this wait, updated for the news that the jobs have yet to free ``released_bytes``.

        Only a noticeable part of ``wanted_bytes`` is worth waiting for.
        """
        if 0 < NOTICEABLE * wanted_bytes <= released_bytes:
            began_s = self.began_s if now_s < self.freed_s + self.report_s else now_s
            return self._replace(began_s=began_s, freed_s=math.inf)
        return self._replace(freed_s=min(self.freed_s, now_s))

    def lasts(self, now_s: float) -> bool:
        """Whether the space may still arrive."""
        return now_s < min(self.began_s + WAIT_MAX_S, self.freed_s + self.report_s)


def plan_room(shortage: Shortage, freeable: Freeable, proven_bytes: int = 0) -> Plan:
    """The next step, which is taken when no ``Wait`` lasts. ``shortage`` comes from ``where_freeing_helps``.

    ``proven_bytes``: the size of the last step in this shortage, if the disks have gained its space.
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
    # Free at least enough for a new chunk. A smaller step would cost history, and writes would still be refused.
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
    """The spaces to delete from, the largest first; None stands for the backup holds.

    The smallest ones are left out, as long as they would together free nothing noticeable.
    """
    found, left = [], sum(sizes.values())
    for source in sorted(sizes, key=sizes.__getitem__, reverse=True):
        if left < noticeable:
            break
        found.append(source)
        left -= sizes[source]
    return found
