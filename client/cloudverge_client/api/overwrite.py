"""Gives an existing file the contents of a finished upload, by moving extents. No bytes are transferred.

The inode stays, and with it the file's id in sync apps, owner, mode, attributes, hard links and public links.
"""

from typing import Final

from cloudverge_client.journal.accept import Ledger
from cloudverge_client.journal.quota import Spent
from cloudverge_client.operations.keeping import Preserver
from cloudverge_client.operations.leaseguard import LeaseGuard
from cloudverge_protocol.errors import NoRoom
from cloudverge_protocol.ids import REGION_BYTES
from cloudverge_protocol.inodes import Inode
from cloudverge_protocol.operations import CloneRange, PunchHole, Setattr, Truncate

SLICES: Final = 256


def overwrite(
    ledger: Ledger, guard: LeaseGuard, preserver: Preserver, old: Inode, new: Inode, mtime_ns: int
) -> None:
    """Move the contents of ``new``, a committed file without a name, to ``old``. ``new`` has no extents afterwards.

    This is synchronous, and must run through ``Runner.change``, which repeats it if it lacks a row or a lease.
    """
    # Do everything that can cause a repetition before the first operation, so that no operation is made twice.
    guard.check_writable(old.ino, new.ino)
    for row in (old, new):
        ledger.local.regions(row.ino)
    step = _slice_bytes(ledger, old, new)
    preserver.keep_state(old.ino)
    accept, now_ns = ledger.accept, ledger.clock_ns()
    for at in range(0, new.size, step):
        length = min(step, new.size - at)
        accept(CloneRange(new.ino, at, length, old.ino, at, now_ns))
        accept(PunchHole(new.ino, at, length, now_ns))
    if new.size < old.size or ledger.is_marked(old.ino):
        accept(Truncate(old.ino, new.size, now_ns))
    accept(Setattr(old.ino, now_ns, mtime_ns=mtime_ns))


def _slice_bytes(ledger: Ledger, old: Inode, new: Inode) -> int:
    """How many bytes to move in one step: all, or a small slice if the quota is short.

    During a step both files have these bytes, so they count twice for the quota.
    """

    def checked(step: int) -> int:
        growth = step - max(0, min(step, old.size) - old.hole_bytes)
        if growth:
            ledger.quota.check_bytes(growth)
        return max(1, step)

    try:
        return checked(new.size)
    except Spent, NoRoom:
        return checked(min(-(-new.size // SLICES), REGION_BYTES))
