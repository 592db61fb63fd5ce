"""Which changes the servers commit while the disk of their database is almost full.

PostgreSQL stops when it cannot write its WAL, and the WAL may grow to ``max_wal_size`` at any time. So all limits
follow that setting. As the disk fills, file contents are refused first, and then all other growth.

A mount sends its changes in order, so a deletion can be behind changes that need space. These may use a part of the
reserve, because otherwise the deletion could never free any.
"""

from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from typing import Final

from cloudverge_protocol.errors import Code, Unavailable
from cloudverge_protocol.operations import (
    ChunkDone,
    Create,
    Operation,
    PunchHole,
    Reap,
    Removexattr,
    Rmdir,
    Truncate,
    Unlink,
)
from cloudverge_protocol.translation import N_

MIB: Final = 1 << 20
_OVERSHOOT_BYTES: Final = 32 * MIB  # max_wal_size is a soft limit: two more segments
FULL: Final = "the disk of the cluster's database is full"
ADVICE: Final = (
    "delete files and run cv trash --empty, or have the administrator free space "
    "(cv backups lists what holds it)"
)
HISTORY_FULL: Final = N_(
    "new contents are refused, because the trash, versions and snapshots hold more than the quota allows. "
    "An owner can run cv trash --empty or cv purge PATH"
)


@dataclass(frozen=True, slots=True)
class Limits:
    """The free bytes that each kind of change needs."""

    wal_bytes: int

    @property
    def before_deletion(self) -> int:
        """For changes that a mount must commit before a deletion."""
        return self.wal_bytes + _OVERSHOOT_BYTES

    @property
    def growth(self) -> int:
        """For names, attributes, snapshots, accounts and backups."""
        return self.before_deletion + self.wal_bytes

    @property
    def contents(self) -> int:
        """For the chunks of a chunkserver on the same disk."""
        return self.growth + 2 * self.wal_bytes


def batch_refusal() -> Unavailable:
    """The error for a whole batch. Its class makes the mount send the batch again, instead of setting it aside."""
    return Unavailable(
        Code.DATABASE_FULL, f"{FULL}. Changes stay on this device and are sent later: {ADVICE}"
    )


def only_removes(op: Operation) -> bool:
    """Whether ``op`` adds no name, attribute or contents."""
    if isinstance(op, Truncate):
        return op.size == 0
    return isinstance(op, Unlink | Rmdir | Reap | ChunkDone | Removexattr | PunchHole)


def through_last_deletion(ops: Iterable[Operation]) -> int:
    """The number of operations up to the last one that deletes or empties a stored file; 0: none does.

    Files that these operations create do not count, or a program with temporary files would use up the reserve.
    """
    created, count = set[int](), 0
    for index, op in enumerate(ops, 1):
        if isinstance(op, Create):
            created.add(op.ino)
        elif isinstance(op, Unlink | Truncate | Reap) and only_removes(op) and op.ino not in created:
            count = index
    return count


def passing(ops: Sequence[Operation], *, may_precede: bool, deletes_later: bool) -> int:
    """How many of the first operations are committed.

    ``may_precede``: there is room for changes before a deletion. ``deletes_later``: a later batch has one.
    """
    if may_precede and deletes_later:
        return len(ops)
    count = through_last_deletion(ops) if may_precede else 0
    while count < len(ops) and only_removes(ops[count]):
        count += 1
    return count
