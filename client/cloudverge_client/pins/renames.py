"""The renames since the last look at the pins. A pin needs them if a save has replaced its inode in the same time."""

import os
from collections import deque
from collections.abc import Iterable
from typing import Final

from cloudverge_client.journal.recovery import CatchUp, Departure
from cloudverge_client.pins.pinlist import Pin, PinList
from cloudverge_protocol.errors import Unavailable
from cloudverge_protocol.operations import Operation, Rename

CHANGES_MAX: Final = 20_000


class RecentRenames:
    """Hears of the changes of this device, and reads the oplog when a pin has lost its inode.

    ``unsent`` are the changes of an earlier start, which may have been killed before its pins had followed them.
    """

    def __init__(self, catch_up: CatchUp, pins: PinList, seq: int, unsent: Iterable[Operation]) -> None:
        self._catch_up, self._pins = catch_up, pins
        self._since = min(each for each in (pins.followed_to(), catch_up.first_seq, seq) if each is not None)
        self._next_since = self._since
        self._own = deque[tuple[int, Departure]](maxlen=CHANGES_MAX)  # each with the look before it
        self._committed: dict[Departure, None] = {}  # an ordered set
        self._names: set[bytes] = set()  # that pinned files can have had
        self._read_to: int | None = None  # None: this look reads no more of the oplog
        self._looks = 0
        self._asked: set[tuple[int, str]] = set()
        self._asked_before = set[tuple[int, str]]()  # a deleted pin must not cost a request in each look
        self._has_failed = False
        self.may_have_missed = True  # until a look has covered the time in which the mount was off
        for op in unsent if pins.pins else ():
            self.accepted(op)

    def accepted(self, op: Operation) -> None:
        """This device has made a change."""
        if isinstance(op, Departure):
            self._own.append((self._looks, op))

    def begin(self, seq: int) -> None:
        """A look begins, and the rows are at ``seq``."""
        self._looks += 1
        self._next_since, self._asked, self._has_failed = seq, set(), False
        self._committed, self._names, self._read_to = {}, set(), self._since

    def end(self) -> None:
        """The pins have followed all that happened before this look."""
        while self._own and self._own[0][0] < self._looks:
            self._own.popleft()
        if not self._has_failed:
            self._since, self._asked_before = self._next_since, self._asked
            self.may_have_missed = False
            self._pins.note_followed(self._since)

    async def since_loss_of(self, pin: Pin, is_missing: bool) -> list[Departure]:
        """The recent renames and deletions in their order; none if the path was missing at the last look, too.

        A long oplog delays all downloads, so it is read to its end only for a path that is missing.
        """
        if is_missing:
            self._asked.add((pin.ino, pin.path))
            if (pin.ino, pin.path) in self._asked_before:
                return []
        last = self._next_since + CHANGES_MAX if is_missing else self._since + CHANGES_MAX
        try:
            while self._read_to is not None and self._read_to < last and len(self._committed) < CHANGES_MAX:
                page, self._read_to = await self._catch_up.departures(self._read_to)
                self._keep(page)
        except Unavailable:
            self._read_to, self._has_failed = None, True
        return [*self._committed, *(op for _, op in self._own if op not in self._committed)]

    def _keep(self, page: Iterable[Departure]) -> None:
        if not self._names:
            paths = (path for pin in self._pins.pins for path in (pin.name, pin.former))
            self._names = {os.fsencode(path.rpartition("/")[2]) for path in paths}
        own = {op for _, op in self._own}  # without its position, one of these would count as unsent
        for op in page:
            new_name = op.new_name if isinstance(op, Rename) else op.name
            if op.name in self._names:
                self._names.add(new_name)
            if new_name in self._names or op in own:
                self._committed[op] = None
