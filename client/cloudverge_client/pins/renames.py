"""The renames since the last look at the pins. A pin needs them if a save has replaced its inode in the same time."""

from typing import Final

from cachetools import LRUCache

from cloudverge_client.journal.recovery import CatchUp
from cloudverge_protocol.errors import Unavailable
from cloudverge_protocol.operations import Operation, Rename

RENAMES_MAX: Final = 20_000

Place = tuple[int, bytes]


class RecentRenames:
    """Hears of the renames of this device. Those of others are read from the oplog when a pin has lost its file."""

    def __init__(self, catch_up: CatchUp, seq: int) -> None:
        self._catch_up = catch_up
        self._since = self._next_since = seq if catch_up.first_seq is None else catch_up.first_seq
        self._own: LRUCache[Place, tuple[int, Place]] = LRUCache(RENAMES_MAX)  # with the look before it
        self._theirs: dict[Place, Place] | None = None
        self._looks = 0
        self._asked_before: set[int] = (
            set()
        )  # inodes of deleted pins, which must not cost a request each time
        self._asked: set[int] = set()
        self._has_failed = False

    def accepted(self, op: Operation) -> None:
        """This device has made a change."""
        if type(op) is Rename:
            self._own[op.parent, op.name] = self._looks, (op.new_parent, op.new_name)

    def begin(self, seq: int) -> None:
        """A look begins, and the rows are at ``seq``."""
        self._looks += 1
        self._next_since, self._theirs, self._asked, self._has_failed = seq, None, set(), False

    def end(self) -> None:
        """The pins have followed all that happened before this look."""
        for place in [place for place, (look, _) in self._own.items() if look < self._looks]:
            del self._own[place]
        if not self._has_failed:
            self._since, self._asked_before = self._next_since, self._asked

    async def target_of(self, place: Place, ino: int) -> Place | None:
        """Where the last rename of this name has led. ``ino`` is the lost inode of the pin."""
        if place in self._own:
            return self._own[place][1]
        self._asked.add(ino)
        if self._theirs is None and ino not in self._asked_before and not self._has_failed:
            try:
                renames = await self._catch_up.renames(self._since)
            except Unavailable:
                self._has_failed = True
            else:
                self._theirs = {(op.parent, op.name): (op.new_parent, op.new_name) for op in renames}
        return (self._theirs or {}).get(place)
