"""The renames since the last look at the pins. A pin needs them if a save has replaced its inode in the same time."""

from collections import deque
from typing import Final

from cloudverge_client.journal.recovery import CatchUp, Departure
from cloudverge_protocol.errors import Unavailable
from cloudverge_protocol.operations import Operation

OWN_MAX: Final = 20_000


class RecentRenames:
    """Hears of the changes of this device. Those of others are read from the oplog when a pin has lost its inode."""

    def __init__(self, catch_up: CatchUp, seq: int) -> None:
        self._catch_up = catch_up
        self._since = self._next_since = seq if catch_up.first_seq is None else catch_up.first_seq
        self._own = deque[tuple[int, Departure]](maxlen=OWN_MAX)  # each with the look before it
        self._theirs: list[Departure] | None = None
        self._looks = 0
        self._asked: set[int] = set()
        self._asked_before: set[int] = set()  # a deleted pin must not cost a request in each look
        self._has_failed = False

    def accepted(self, op: Operation) -> None:
        """This device has made a change."""
        if isinstance(op, Departure):
            self._own.append((self._looks, op))

    def begin(self, seq: int) -> None:
        """A look begins, and the rows are at ``seq``."""
        self._looks += 1
        self._next_since, self._theirs, self._asked, self._has_failed = seq, None, set(), False

    def end(self) -> None:
        """The pins have followed all that happened before this look."""
        while self._own and self._own[0][0] < self._looks:
            self._own.popleft()
        if not self._has_failed:
            self._since, self._asked_before = self._next_since, self._asked

    async def since_loss_of(self, ino: int) -> list[Departure]:
        """The recent renames and deletions in their order; none if an earlier look has asked about this inode."""
        self._asked.add(ino)
        if ino in self._asked_before:
            return []
        if self._theirs is None:
            try:
                self._theirs = await self._catch_up.departures(self._since)
            except Unavailable:
                self._theirs, self._has_failed = [], True
        return [*self._theirs, *(op for _, op in self._own)]
