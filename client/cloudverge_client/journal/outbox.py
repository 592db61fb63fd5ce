"""The entries that must be sent to the metaserver, in order.

Memory holds up to ``ITEMS_MAX`` encoded entries, with up to ``BYTES_MAX`` bytes in all. Further entries, after a long
time without a network, are only counted, and read back from the journal file later. That file does not record how much
each entry adds to the used quota (its *growth*). So only the sum is kept, and each entry that is read back gets an
equal share.

``pushed`` counts all entries since the start, and ``settled`` those that are committed or set aside. To wait for all
current entries, a task remembers ``pushed`` and waits until ``settled`` has reached it.
"""

from collections import deque
from collections.abc import Callable, Iterable, Iterator, Mapping
from itertools import islice
from typing import Final

import msgspec

from cloudverge_client.journal.records import ENTRY, RELEASED, WRITE, Receipts, ReleasedRecord, WriteRecord
from cloudverge_client.journal.segments import Found, segment_of
from cloudverge_protocol.codec import decode
from cloudverge_protocol.operations import Entry, Op, Write

ITEMS_MAX: Final = 20_000
BYTES_MAX: Final = 4 * 1024 * 1024


class Item(msgspec.Struct, frozen=True, gc=False):
    """The bookkeeping of one entry, or of a held operation, which has no entry number and no encoding yet.

    Despite its name, it has nothing to do with the identity of a file. ``raw`` is the encoded entry, and ``segment``
    the part of the journal that contains it. ``settles`` is (inode, number): after the commit, the file's records of
    spilled bytes up to this number are not needed. ``growth_bytes`` and ``growth_inodes`` are what the operation adds
    to the used quota.
    """

    incarnation: int = 0
    number: int = 0
    raw: bytes = b""
    segment: int = 0
    receipts: Receipts = ()
    settles: tuple[int, int] | None = None
    growth_bytes: int = 0
    growth_inodes: int = 0
    ino: int = 0  # the inode of the operation, or 0 if it has none


PLAIN: Final = Item()


def entry_of(item: Item) -> Entry:
    """The entry in an item."""
    return decode(Entry, item.raw)


def has_bytes(item: Item) -> bool:
    """Whether this entry is a Write with extents.

    An entry with receipts always is. Other entries must be decoded, because a Write that reuses stored bytes has no
    receipts.
    """
    return bool(item.receipts or (isinstance(op := entry_of(item).op, Write) and op.extents))


def item_of(found: Found) -> Item | None:
    """The item in a journal record, or None if the record is not an entry."""
    if found.kind == ENTRY:
        entry = decode(Entry, found.payload)
        return Item(
            entry.incarnation,
            entry.number,
            bytes(found.payload),
            segment_of(found.position),
            ino=getattr(entry.op, "ino", 0),
        )
    if found.kind == WRITE:
        written = decode(WriteRecord, found.payload)
        return _item(written.entry, written.receipts, written.spilled_through, found)
    if found.kind == RELEASED:
        released = decode(ReleasedRecord, found.payload)
        return _item(released.entry, released.receipts, released.spilled_through, found)
    return None


def _item(raw: msgspec.Raw, receipts: Receipts, through: int, found: Found) -> Item:
    entry = decode(Entry, bytes(raw))
    settles = (_subject(entry.op), through) if through else None
    return Item(
        entry.incarnation,
        entry.number,
        bytes(raw),
        segment_of(found.position),
        receipts,
        settles,
        ino=getattr(entry.op, "ino", 0),
    )


def _subject(op: Op) -> int:
    assert isinstance(op, Write)
    return op.ino


class Outbox:
    """The queue of unsent entries. ``reread(position)`` returns the journal records from that position on."""

    on_push: Callable[[], None]  # set by ``Shipper``; called after an entry has been added

    def __init__(self, reread: Callable[[int], Iterator[Found]]) -> None:
        self._reread = reread
        self._items: deque[Item] = deque()
        self._size_bytes = 0  # the encoded size of ``_items``
        self._beyond = 0  # position in the journal of the first entry that is not in memory
        self._beyond_count = 0
        # The next four attributes describe the entries that are not in memory. Keys are (incarnation, number).
        self._aside: set[tuple[int, int]] = set()  # entries that were set aside
        self._replaced: dict[tuple[int, int], bytes] = {}  # the new encodings of entries that were changed
        self._settles: dict[tuple[int, int], tuple[int, int]] = {}  # their ``Item.settles``
        self._growth = (0, 0)  # the sum of their growth, in bytes and inodes
        self.pushed = 0
        self.settled = 0

    def __len__(self) -> int:
        return len(self._items) + self._beyond_count

    def recall(self, aside: Iterable[tuple[int, int]], replaced: Mapping[tuple[int, int], bytes]) -> None:
        """At a start, note which entries of the journal were set aside or changed in an earlier run."""
        self._aside.update(aside)
        self._replaced.update(replaced)

    def push(self, item: Item, position: int) -> None:
        """Add the entry at ``position`` of the journal."""
        self.pushed += 1
        if self._beyond_count or self._fills(1):
            if not self._beyond_count:
                self._beyond = position
            self._beyond_count += 1
            self._growth = self._growth[0] + item.growth_bytes, self._growth[1] + item.growth_inodes
            if item.settles is not None:
                self._settles[item.incarnation, item.number] = item.settles
        else:
            self._add(item)
        self.on_push()

    def _add(self, item: Item) -> None:
        self._items.append(item)
        self._size_bytes += len(item.raw)

    def _fills(self, part: float) -> bool:
        """Whether the entries in memory reach this fraction of ``ITEMS_MAX`` or ``BYTES_MAX``."""
        return len(self._items) >= part * ITEMS_MAX or self._size_bytes >= part * BYTES_MAX

    def first(self, count: int, size_bytes: int) -> list[Item]:
        """The next entries to send, at least one if there are any."""
        self._refill()
        taken: list[Item] = []
        for item in self._items:
            size_bytes -= len(item.raw)
            if len(taken) >= count or (taken and size_bytes < 0):
                break
            taken.append(item)
        return taken

    def after(self, count: int) -> Iterator[Item]:
        """The entries in memory after the first ``count``."""
        return islice(self._items, count, None)

    def last(self, count: int) -> list[Item]:
        """The newest entries in memory."""
        return list(islice(reversed(self._items), count))

    def done(self, count: int) -> list[Item]:
        """Remove the first ``count`` entries, which are settled."""
        gone = [self._items.popleft() for _ in range(count)]
        self._size_bytes -= sum([len(item.raw) for item in gone])
        self.settled += count
        return gone

    def remove(self, chosen: set[tuple[int, int]]) -> list[Item]:
        """Remove the entries with these (incarnation, number)."""
        gone = [item for item in self if (item.incarnation, item.number) in chosen]
        in_memory = len(self._items)
        self._keep(item for item in self._items if (item.incarnation, item.number) not in chosen)
        beyond = len(gone) - (in_memory - len(self._items))
        if beyond:
            gone[-1] = self._with_growth(gone[-1], beyond)
            self._aside |= chosen
            self._beyond_count -= beyond
        self.settled += len(gone)
        return gone

    def replace(self, changed: Mapping[tuple[int, int], bytes]) -> None:
        """Send these encoded entries in place of those with the same (incarnation, number)."""
        if self._beyond_count:
            self._replaced.update(changed)
        if changed:
            self._keep(_changed(item, changed) for item in self._items)

    def _keep(self, items: Iterable[Item]) -> None:
        self._items = deque(items)
        self._size_bytes = sum(len(item.raw) for item in self._items)

    def __iter__(self) -> Iterator[Item]:
        yield from tuple(self._items)
        if self._beyond_count:
            yield from (item for item, _ in self._stored())

    def _stored(self) -> Iterator[tuple[Item, int]]:
        for found in self._reread(self._beyond):
            item = item_of(found)
            if item is None or (key := (item.incarnation, item.number)) in self._aside:
                continue
            if key in self._settles:
                item = msgspec.structs.replace(item, settles=self._settles[key])
            yield _changed(item, self._replaced), found.end

    def _with_growth(self, item: Item, count: int) -> Item:
        """A copy of ``item`` that also carries the growth of ``count`` of the entries that are not in memory."""
        size, inodes = (growth * count // self._beyond_count for growth in self._growth)
        self._growth = self._growth[0] - size, self._growth[1] - inodes
        return msgspec.structs.replace(
            item, growth_bytes=item.growth_bytes + size, growth_inodes=item.growth_inodes + inodes
        )

    def _refill(self) -> None:
        if not self._beyond_count or self._fills(1 / 4):
            return
        for item, end in self._stored():
            self._add(self._with_growth(item, 1))
            self._beyond, self._beyond_count = end, self._beyond_count - 1
            if self._fills(1) or not self._beyond_count:
                break
        if not self._beyond_count:
            self._aside.clear()
            self._replaced.clear()
            self._settles.clear()


def _changed(item: Item, changed: Mapping[tuple[int, int], bytes]) -> Item:
    raw = changed.get((item.incarnation, item.number))
    return item if raw is None else msgspec.structs.replace(item, raw=raw)
