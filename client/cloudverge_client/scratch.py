"""Maps and lists for work whose size has no bound, such as the restore of a million files.

They keep their newest entries in memory, and move the others to a temporary database without a name. Small work never
touches the disk. If the disk refuses the entries, they stay in memory: getting files back must work on a full disk.
"""

import pickle
import sqlite3
import weakref
from collections.abc import Iterable, Iterator, MutableMapping
from typing import Final

from cloudverge_host.caps import cap

IN_MEMORY: Final = cap(2_000, tiny=2)  # the most entries that stay in memory

_ABSENT = sentinel("_ABSENT")


class ScratchMap[K: (int, bytes), V](MutableMapping[K, V]):
    """A map that iterates in the order of its keys. A value that was changed in place must be stored again."""

    def __init__(self, in_memory: int = IN_MEMORY) -> None:
        self._in_memory = self._move_at = in_memory
        self._newest: dict[K, V] = {}
        self._stored: sqlite3.Connection | None = None

    def __getitem__(self, key: K) -> V:
        if key in self._newest or self._stored is None:
            return self._newest[key]
        found = self._stored.execute("select value from map where key = ?", (key,)).fetchone()
        if found is None:
            raise KeyError(key)
        value: V = pickle.loads(found[0])  # noqa: S301  # only this object can reach the database
        return value

    def __setitem__(self, key: K, value: V) -> None:
        self._newest[key] = value
        if len(self._newest) > self._move_at:
            self._move_to_disk()

    def __delitem__(self, key: K) -> None:
        was_there = self._newest.pop(key, _ABSENT) is not _ABSENT
        if (
            self._stored is not None
            and self._stored.execute("delete from map where key = ?", (key,)).rowcount
        ):
            was_there = True
        if not was_there:
            raise KeyError(key)

    def __iter__(self) -> Iterator[K]:
        return (key for key, _ in self.between())

    def __len__(self) -> int:
        return sum(1 for _ in self)

    def between(self, low: K | None = None, high: K | None = None) -> Iterator[tuple[K, V]]:
        """The entries with ``low < key < high``. The caller may change the map meanwhile."""
        while page := self._page(low, high):
            yield from page
            low = page[-1][0]

    def _page(self, low: K | None, high: K | None) -> list[tuple[K, V]]:
        found: dict[K, V] = {}
        if self._stored is not None:
            bounds: dict[str, K] = {
                test: key for test, key in (("key > ?", low), ("key < ?", high)) if key is not None
            }
            query = f"select * from map where {' and '.join(bounds) or 'true'} order by key limit ?"  # noqa: S608
            rows = self._stored.execute(query, (*bounds.values(), self._in_memory))
            found = {key: pickle.loads(value) for key, value in rows}  # noqa: S301
        for key, value in self._newest.items():
            if (low is None or key > low) and (high is None or key < high):
                found[key] = value
        return [(key, found[key]) for key in sorted(found)[: self._in_memory]]

    def _move_to_disk(self) -> None:
        try:
            stored = self._stored or self._open()
            with stored:
                stored.execute("begin")
                rows = ((key, pickle.dumps(self._newest[key])) for key in sorted(self._newest))
                stored.executemany("insert or replace into map values (?, ?)", rows)
        except sqlite3.Error:
            self._move_at *= 2
        else:
            self._newest, self._move_at = {}, self._in_memory

    def _open(self) -> sqlite3.Connection:
        stored = sqlite3.connect("", isolation_level=None, check_same_thread=False)
        weakref.finalize(self, stored.close)
        stored.execute("pragma journal_mode = memory")
        stored.execute("create table map (key primary key, value blob not null) without rowid")
        self._stored = stored
        return stored


class ScratchList[V]:
    """A list that only grows. It moves whole blocks of entries to the disk."""

    def __init__(self, values: Iterable[V] = ()) -> None:
        self._blocks: ScratchMap[int, list[V]] = ScratchMap(1)
        self._full, self._last = 0, list[V]()
        self.extend(values)

    def append(self, value: V) -> None:
        self._last.append(value)
        if len(self._last) == IN_MEMORY:
            self._blocks[self._full] = self._last
            self._full, self._last = self._full + 1, []

    def extend(self, values: Iterable[V]) -> None:
        for value in values:
            self.append(value)

    def __iter__(self) -> Iterator[V]:
        for number in range(self._full):
            yield from self._blocks[number]
        yield from self._last

    def __len__(self) -> int:
        return self._full * IN_MEMORY + len(self._last)
