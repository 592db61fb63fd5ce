"""Decides whether an early deletion of history has made room, and so whether another one may follow (I33). Pure.

The database knows which pages a deletion releases, but not whether the disk gets them back. For example, a disk lacks
100 MiB, and a snapshot of btrfs keeps all its blocks. Deleting 64 MiB of the trash frees nothing, the disk still lacks
100 MiB, and the next deletion would follow until no history is left. A file system without holes does the same.

So history goes in steps, and each step leaves a ``Step`` for each disk. A disk that lacks room allows no further
step until it has gained half of what was expected:

    WAITING -- the disk gains the space ------------------------------------------> the step is forgotten
    WAITING -- daily backups hold the contents, so ending their holds must follow --> ALLOWS_NEXT
    WAITING -- nothing is left to free, and the disk has not gained the space ------> FAILED
    FAILED --- the space arrives later, for example because a snapshot has expired -> ALLOWS_NEXT

Space that arrives later proves little: another program may free and take the same space every night. So if the retry
fails, too, only the operator allows another one. Time alone never does.
"""

from collections import defaultdict
from collections.abc import Sequence
from enum import StrEnum
from typing import Final, NamedTuple

from cloudverge_metaserver.chunks.shortage import Shortage
from cloudverge_protocol.ids import ServerId

# The database and the logs change the free space, too. They would hide a smaller gain.
MEASURABLE_BYTES: Final = 8 << 20


class Gauge(NamedTuple):
    """From the last heartbeat of a server. ``is_limited``: its own limit leaves it less room than its disk does."""

    server: ServerId
    disk: str
    is_limited: bool
    capacity_bytes: int
    available_bytes: int
    stored_bytes: int
    freed_bytes: int
    is_silent: bool = False


class Pool(NamedTuple):
    """The servers on one disk, or one server that ``is_limited``. Such a server gains room whatever its disk does."""

    servers: tuple[ServerId, ...]
    is_limited: bool = False


class Reading(NamedTuple):
    """The state of a pool. Writers change none of these numbers, so their growth cannot hide a gain.

    ``usable_bytes``: the free space plus what the servers store. It falls if the disk keeps what they free.
    ``freed_bytes``: all that the servers have ever freed. It stands still on a file system without holes.
    ``held_bytes``: deleted contents that only daily backups keep. Ending these holds is a step of its own.
    """

    usable_bytes: int
    freed_bytes: int
    held_bytes: int = 0


class State(StrEnum):
    """See the diagram above."""

    WAITING = "waiting"
    FAILED = "failed"
    ALLOWS_NEXT = "allows next"


class Step(NamedTuple):
    """A deletion that should free ``expected_bytes`` in a pool. ``is_retry``: the one automatic retry is used."""

    pool: Pool
    expected_bytes: int
    before: Reading
    state: State = State.WAITING
    is_retry: bool = False

    def blocks(self, shortage: Shortage) -> bool:
        """Whether no history may go. A disk that has room does not keep the other disks full."""
        lacking = {
            server for disk in shortage.disks if disk.free_bytes < disk.needed_bytes for server in disk.ids
        }
        return self.state != State.ALLOWS_NEXT and bool(lacking & {*shortage.servers} & {*self.pool.servers})

    def lets_holds_end(self, held_bytes: int) -> bool:
        """Whether daily backups keep contents that were deleted since. A purge must still free the disk (I23)."""
        return self.state == State.FAILED and held_bytes - self.before.held_bytes >= MEASURABLE_BYTES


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
    """None if none of its servers answers."""
    members = [each for each in gauges if each.server in pool.servers]
    available = [each.available_bytes for each in members if not each.is_silent]
    if not available:
        return None
    # The servers report at different moments. While they are written to, the mean fits the sum of what they store.
    on_disk = sum(available) // len(available) + sum(each.stored_bytes for each in members)
    usable = members[0].capacity_bytes if pool.is_limited else on_disk
    return Reading(usable, sum(each.freed_bytes for each in members), held_bytes)


def judge(step: Step, now: Reading, *, is_overdue: bool) -> Step | None:
    """The step after a reading; None if it has made room. ``is_overdue``: the wait for its space is over."""
    before = step.before
    grown = now.usable_bytes - before.usable_bytes
    if step.state == State.WAITING:
        freed, held = now.freed_bytes - before.freed_bytes, max(0, now.held_bytes - before.held_bytes)
        if 2 * (grown + freed) >= step.expected_bytes:
            return None
        if 2 * (grown + freed + held) >= step.expected_bytes:
            return step._replace(state=State.ALLOWS_NEXT)
        if not is_overdue:
            return step
        # What the servers free from now on belongs to other deletions, and must not count for this one.
        usable = before.usable_bytes - freed
        return step._replace(state=State.FAILED, before=before._replace(usable_bytes=usable))
    if step.state == State.FAILED and not step.is_retry and 2 * grown >= step.expected_bytes:
        return step._replace(state=State.ALLOWS_NEXT, is_retry=True)
    # Holds that have ended must not hide those of a later purge.
    return step._replace(before=before._replace(held_bytes=min(before.held_bytes, now.held_bytes)))


def with_new_steps(old: Sequence[Step], new: Sequence[Step]) -> list[Step]:
    """The steps to store. Those that still wait or have failed stay, so that a later deletion cannot excuse them."""
    steps = list(old)
    for step in new:
        same = [each for each in steps if {*each.pool.servers} & {*step.pool.servers}]
        if step.expected_bytes >= MEASURABLE_BYTES and all(each.state == State.ALLOWS_NEXT for each in same):
            steps = [each for each in steps if each not in same]
            steps.append(step._replace(is_retry=any(each.is_retry for each in same)))
    return steps
