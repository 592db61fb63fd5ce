"""The renames since the last *look*, the round in which ``keeper`` finds each pinned file again.

Many editors save a file by renaming a new inode over it. If the file is then renamed, neither the pin's inode nor its
path leads to it. Only the renames show where it is.
"""

from collections import deque
from collections.abc import Iterable
from typing import Final

from cloudverge_client.journal.accept import made
from cloudverge_client.journal.recovery import CatchUp
from cloudverge_client.pins.pinlist import Pin, PinList
from cloudverge_client.pins.successors import Departure, Successors
from cloudverge_protocol.errors import Unavailable
from cloudverge_protocol.inodes import Inode
from cloudverge_protocol.operations import Operation

CHANGES_MAX: Final = 20_000


class RecentRenames:
    """Hears of the changes of this device, and reads the oplog when a pin has lost its inode.

    ``unsent`` are the uncommitted operations from an earlier start of the mount, which may have been killed before its
    pins had followed them.
    """

    def __init__(self, catch_up: CatchUp, pins: PinList, seq: int, unsent: Iterable[Operation]) -> None:
        self._catch_up, self._pins = catch_up, pins
        self._first_seq = seq if catch_up.first_seq is None else catch_up.first_seq
        self._since = self._next_since = min(self._first_seq, pins.followed_to() or self._first_seq)
        # This device's operations, each with the number of the look before it.
        self._own = deque[tuple[int, Operation]](maxlen=2 * CHANGES_MAX)
        self._folders: dict[int, Inode | None] = {}
        self._next_folders: dict[int, Inode | None] = {}
        self._looks = 0
        self._must_repeat = False
        # Pins whose paths were already missing at an earlier look. They must not cost a request at each look.
        self.missing: set[Pin] = set()
        self.has_gap = False  # a part of the oplog has expired, or this device may not read it
        for op in unsent if pins.pins else ():
            self.accepted(op)

    def accepted(self, op: Operation) -> None:
        """This device has made a change."""
        if isinstance(op, Departure) or made(op):
            self._own.append((self._looks, op))

    def begin(self, seq: int) -> None:
        """A look begins, and the rows are at ``seq``."""
        self._looks += 1
        self._next_since, self._must_repeat, self.has_gap = seq, False, False
        self._next_folders = {}

    def has_changed(self, folder: int, row: Inode | None) -> bool:
        """Whether the row of a folder differs from the one with which the last look called this method."""
        self._next_folders.setdefault(folder, row)
        return self._folders.get(folder) != row

    def repeat_if_behind(self, seq: int) -> None:
        """Call this if a file is not where the oplog left it at ``seq``.

        If the mount's rows are older than ``seq``, they may not show the file yet, so the next look tries again.
        """
        self._must_repeat |= seq > self._next_since

    def end(self, missing: set[Pin]) -> None:
        """End a look: the pins have followed all that happened before it.

        ``missing`` has the pins whose paths do not exist.
        """
        while self._own and self._own[0][0] < self._looks:
            self._own.popleft()
        if not self._must_repeat:
            self._since, self._folders, self.missing = self._next_since, self._next_folders, missing
            self._pins.note_followed(self._since)

    async def replay(self, successors: Successors, *, to_end: bool) -> None:
        """Give the recent changes to ``successors``, in their order.

        Reading a long oplog delays all downloads. So without ``to_end``, it stops after CHANGES_MAX operations.
        """
        committed: set[Operation] = set()
        seq, last = self._since, (self._next_since if to_end else self._since) + CHANGES_MAX
        try:
            while seq < last:
                if (reply := await self._catch_up.page_after(seq)) is None:
                    self.has_gap = True
                    seq = self._first_seq if seq < self._first_seq else last
                    continue
                own = {op for _, op in self._own}  # programs go on working during the request
                for entry in reply.entries:
                    if isinstance(entry.op, Departure) or made(entry.op):
                        successors.take(entry.op, entry.seq)
                        committed |= own & {entry.op}
                last = min(last, reply.seq)
                seq = reply.entries[-1].seq if reply.entries else last
        except Unavailable:
            self._must_repeat = True
        for _, op in self._own:
            if op not in committed:
                successors.take(op)
