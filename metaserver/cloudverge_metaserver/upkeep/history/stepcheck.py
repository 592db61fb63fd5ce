"""Decides whether an early deletion of history has freed space, so that another one may follow (I33). Pure.

The database knows which pages a deletion releases, but not whether the disk gets them back. For example, a disk lacks
100 MiB, and a snapshot of btrfs keeps all its blocks. Deleting 64 MiB of the trash frees nothing, the disk still lacks
100 MiB, and the next deletion would follow until no history is left. A file system without holes does the same.

So history goes in steps, and each step leaves a ``Step`` for each disk. A disk that lacks space allows no further
step until it has gained half of what was expected:

    WAITING ---- the disk gains the space ------------------------------------------> GAINED
    WAITING ---- daily backups hold the contents, so ending their holds must follow -> ALLOWS_NEXT
    WAITING ---- nothing is left to free, and the disk has not gained the space -----> FAILED, or DISTURBED
    GAINED ----- the disk has space, and the gain came at once ----------------------> the step is forgotten
    GAINED ----- the disk lacks space, and the gain is gone -------------------------> a retry, or DISTURBED
    FAILED ----- the space arrives later, for example when a snapshot has expired ---> a retry
    DISTURBED -- the disk is so full that it refuses writers ------------------------> a retry

A gain that comes late, or is too large, proves little: another program on that disk may remove its temporary file just
then, and make it again an hour later. So such a step has ``is_doubtful``, and is compared with the disk again before
the next one. A step is DISTURBED instead of FAILED if users have written meanwhile, and the caches of their mounts, if
they are on the same disk, can have taken the freed space. Its retry waits until the disk refuses writers, because then
their mounts can hardly disturb the measurement again.

A *retry* allows one more deletion. A FAILED step gets at most one retry, and the count begins anew only after a step
has surely freed space. Only the operator allows more, never time alone.
"""

from collections import defaultdict
from collections.abc import Sequence
from enum import Enum, StrEnum, auto
from typing import Final, NamedTuple

from cloudverge_metaserver.chunks.shortage import Shortage
from cloudverge_protocol.ids import ServerId

# A smaller gain cannot be measured, because the database and the logs change the free space, too.
MEASURABLE_BYTES: Final = 8 << 20
# The most retries of disturbed steps. Even a disk that refuses new chunks can disturb one: writers fill their open
# chunks.
DISTURBED_MAX: Final = 3
# A mount on the same disk can store what it writes twice: in its spill file, and in its cache.
CACHED_COPIES: Final = 2


class Gauge(NamedTuple):
    """The sizes in a server's last heartbeat. ``is_limited``: its own limit leaves it less space than its disk does."""

    server: ServerId
    disk: str
    is_limited: bool
    capacity_bytes: int
    available_bytes: int
    stored_bytes: int
    freed_bytes: int
    is_silent: bool = False


class Pool(NamedTuple):
    """Servers that share their free space: those on one disk, or a single server that ``is_limited``.

    A limited server gains space below its limit by any deletion, even if its disk keeps the blocks.
    """

    servers: tuple[ServerId, ...]
    is_limited: bool = False


class Reading(NamedTuple):
    """The sizes of a pool at one time. New chunks raise only ``stored_bytes``, so writers cannot hide a gain.

    ``usable_bytes``: the free space plus what the servers store. It falls if the disk keeps what they free.
    ``freed_bytes``: all that the servers have ever freed. It stands still on a file system without holes.
    ``held_bytes``: deleted contents that only daily backups keep. Ending these holds is a step of its own.
    """

    usable_bytes: int
    freed_bytes: int
    held_bytes: int = 0
    stored_bytes: int = 0


class State(StrEnum):
    """See the diagram above."""

    WAITING = "waiting"
    GAINED = "gained"
    DISTURBED = "disturbed"
    FAILED = "failed"
    ALLOWS_NEXT = "allows next"


class Need(Enum):
    """How full a pool is."""

    NONE = auto()
    LACKS_ROOM = auto()
    REFUSES_WRITERS = auto()


class Step(NamedTuple):
    """A deletion that should free ``expected_bytes`` in a pool.

    ``before``: the pool before the deletion. ``retries``: their number since a step last surely freed space.
    """

    pool: Pool
    expected_bytes: int
    before: Reading
    state: State = State.WAITING
    retries: int = 0
    is_doubtful: bool = False

    @property
    def is_measurable(self) -> bool:
        """Whether the gain is large enough to be seen. Smaller steps without a gain are added up until it is."""
        return self.expected_bytes >= MEASURABLE_BYTES

    @property
    def allows_next(self) -> bool:
        return self.state in (State.GAINED, State.ALLOWS_NEXT) or not self.is_measurable

    def need_in(self, shortage: Shortage | None) -> Need:
        """How full the pool of this step is. A step blocks others only while its own pool lacks space."""
        if shortage is None:
            return Need.NONE
        own = {*shortage.servers} & {*self.pool.servers}
        if any(own & {*disk.ids} for disk in shortage.refusing):
            return Need.REFUSES_WRITERS
        is_lacking = any(own & {*disk.ids} for disk in shortage.disks if disk.free_bytes < disk.needed_bytes)
        return Need.LACKS_ROOM if is_lacking else Need.NONE

    def lets_holds_end(self, held_bytes: int, need: Need) -> bool:
        """Whether backup holds may end although this step blocks deletions.

        If none could end, daily backups would keep the files that a user purges to free the disk (I23).
        """
        has_grown = held_bytes - self.before.held_bytes >= MEASURABLE_BYTES
        return self.state != State.WAITING and (has_grown or need == Need.REFUSES_WRITERS)


def pools_of(gauges: Sequence[Gauge]) -> list[Pool]:
    """Group the servers that answer by the free space that they share."""
    disks = defaultdict[str | ServerId, list[Gauge]](list)
    for gauge in gauges:
        if not gauge.is_silent:
            disks[gauge.disk or gauge.server].append(gauge)
    pools: list[Pool] = []
    for group in disks.values():
        if all(each.is_limited for each in group):
            pools.extend(Pool((each.server,), is_limited=True) for each in group)
        else:
            pools.append(Pool(tuple(sorted(each.server for each in group))))
    return pools


def reading_of(pool: Pool, gauges: Sequence[Gauge], held_bytes: int) -> Reading | None:
    """The present state of a pool; None if none of its servers answers."""
    members = [each for each in gauges if each.server in pool.servers]
    available = [each.available_bytes for each in members if not each.is_silent]
    if not available:
        return None
    # The servers report the free space of their common disk at different times, so the numbers differ during writes.
    # Their mean corresponds best to the sum of the stored bytes, which were reported at those same times.
    stored = sum(each.stored_bytes for each in members)
    on_disk = sum(available) // len(available) + stored
    usable = members[0].capacity_bytes if pool.is_limited else on_disk
    return Reading(usable, sum(each.freed_bytes for each in members), held_bytes, stored)


def judge(step: Step, now: Reading, need: Need, *, is_overdue: bool) -> Step | None:
    """Return the step, updated for the new reading ``now``; None if it need not be stored any longer.

    ``is_overdue``: the space of the step should have arrived by now.
    """
    if step.state == State.WAITING:
        return _judge_waiting(step, now, is_overdue=is_overdue)
    if step.state == State.GAINED:
        if need == Need.NONE:
            return step if step.is_doubtful else None
        if _has_gained(step, now):
            return step
        failed = _failed(step, now)
        return _retry(step) if failed.state == State.FAILED and not step.retries else failed
    if step.state == State.DISTURBED and need == Need.REFUSES_WRITERS:
        return _retry(step)
    has_arrived = 2 * (now.usable_bytes - step.before.usable_bytes) >= step.expected_bytes
    if step.state == State.FAILED and has_arrived and not step.retries:
        return _retry(step)
    # Lower ``before.held_bytes`` when backup holds end, or ``lets_holds_end`` would not notice the new holds after a
    # later purge.
    return step._replace(before=step.before._replace(held_bytes=min(step.before.held_bytes, now.held_bytes)))


def _judge_waiting(step: Step, now: Reading, *, is_overdue: bool) -> Step:
    before = step.before
    is_freed = 2 * (now.freed_bytes - before.freed_bytes) >= step.expected_bytes
    if _has_gained(step, now):
        is_too_large = 2 * (now.usable_bytes - before.usable_bytes) > step.expected_bytes
        is_doubtful = step.is_doubtful or is_too_large or not is_freed
        return step._replace(
            state=State.GAINED, is_doubtful=is_doubtful, retries=step.retries if is_doubtful else 0
        )
    if _has_gained(step, now, max(0, now.held_bytes - before.held_bytes)):
        return step._replace(state=State.ALLOWS_NEXT)
    if is_overdue and step.is_measurable:
        return _failed(step, now)
    return step._replace(is_doubtful=step.is_doubtful or is_freed)


def _freed_for(step: Step, now: Reading) -> int:
    """The bytes that the servers have freed since this step, but at most as many as it expects.

    Other deletions free pages, too. These must not make up for pages of this step that the disk has kept.
    """
    return min(now.freed_bytes - step.before.freed_bytes, step.expected_bytes)


def _has_gained(step: Step, now: Reading, more_bytes: int = 0) -> bool:
    grown = now.usable_bytes - step.before.usable_bytes
    return 2 * (grown + _freed_for(step, now) + more_bytes) >= step.expected_bytes


def _failed(step: Step, now: Reading) -> Step:
    """The step as FAILED, or as DISTURBED if the caches of writers can explain the missing gain.

    What the servers have freed so far is subtracted from ``before.usable_bytes``. From then on, ``judge`` looks only at
    the usable bytes, because what the servers free later belongs to other deletions.
    """
    before = step.before
    written = max(0, now.stored_bytes - before.stored_bytes + now.freed_bytes - before.freed_bytes)
    is_disturbed = step.retries < DISTURBED_MAX and _has_gained(step, now, CACHED_COPIES * written)
    return step._replace(
        state=State.DISTURBED if is_disturbed else State.FAILED,
        before=before._replace(usable_bytes=before.usable_bytes - _freed_for(step, now)),
    )


def _retry(step: Step) -> Step:
    return step._replace(state=State.ALLOWS_NEXT, retries=step.retries + 1)


def with_new_steps(old: Sequence[Step], new: Sequence[Step]) -> list[Step]:
    """Merge new steps into the stored ones.

    A step that waits or has failed stays, so that a later one cannot hide it.
    """
    steps = list(old)
    for step in new:
        same = [each for each in steps if {*each.pool.servers} & {*step.pool.servers}]
        if step.expected_bytes > 0 and all(each.allows_next for each in same):
            steps = [each for each in steps if each not in same]
            whole = step
            for small in (each for each in same if each.state == State.WAITING and each.pool == step.pool):
                if not step.is_measurable:  # only small steps are added up: ``small.before`` may be weeks old
                    whole = small._replace(expected_bytes=small.expected_bytes + step.expected_bytes)
            steps.append(whole._replace(retries=max((each.retries for each in same), default=0)))
    return steps
