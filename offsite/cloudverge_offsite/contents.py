"""Reads bytes of chunks from a backup."""

import threading
from collections import deque
from collections.abc import Callable, Generator, Iterable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import suppress
from typing import Final, Protocol

from cloudverge_offsite import wrongbackups
from cloudverge_offsite.catalog import Catalog
from cloudverge_offsite.comparing import parts_differ, parts_of
from cloudverge_offsite.encryptedtarget import Damaged, EncryptedTarget
from cloudverge_offsite.formats import Head, Piece, cover
from cloudverge_offsite.identities import Identify, Identity
from cloudverge_protocol.ranges import Ranges, without

THREADS: Final = 3  # each thread has one object in memory, in up to three copies

Parts = Iterator[tuple[int, memoryview]]


class Source(Protocol):
    """Where contents come from."""

    @property
    def faults(self) -> list[str]:
        """Messages about what could not be read."""

    def read(self, chunk: int, ranges: Ranges) -> Parts:
        """Yield verified bytes with their offsets, in any order: what exists of these ranges, and perhaps more.

        Any thread may call it.
        """


class BackupContents:
    """A ``Source`` that reads from one backup. If an object is lost, it looks for the bytes in the other backups."""

    def __init__(self, encrypted: EncryptedTarget, head: Head, identify: Identify) -> None:
        self._encrypted, self._head, self._identify, self._catalog = encrypted, head, identify, Catalog()
        self._others = Catalog()  # the objects of the other backups
        self._has_others, self._lock = False, threading.Lock()
        self.faults: list[str] = []
        self._heads = encrypted.heads()[0]
        if not wrongbackups.are_examined(self._heads):
            names = [*(each.name for each in self._heads), head.name]
            until = self._heads[: names.index(head.name) + 1]
            self._heads[: len(until)] = wrongbackups.find_wrong(encrypted, until, {}) if until[1:] else until
        head = next((each for each in self._heads if each.name == head.name), head)
        self._wrong = frozenset(head.wrong_objects)
        self.faults += [wrongbackups.in_words(head)] if self._wrong else []
        try:
            self._catalog.add(encrypted.index(head))
        except Damaged as fault:
            self.faults.append(fault.message)

    def close(self) -> None:
        """Delete the temporary catalogs."""
        self._catalog.close()
        self._others.close()

    def read(self, chunk: int, ranges: Ranges) -> Parts:
        ranges = yield from self._read_from(self._catalog, chunk, ranges)
        if ranges:
            self._load_others()
            yield from self._read_from(self._others, chunk, ranges)

    def _read_from(
        self, catalog: Catalog, chunk: int, ranges: Ranges
    ) -> Generator[tuple[int, memoryview], None, Ranges]:
        """Yield the bytes that the objects in ``catalog`` have of these ranges. Returns the ranges that they lack."""
        identity = self._identify(chunk)
        while ranges and (pieces := cover(ranges, self._pieces(catalog, chunk, identity))[0]):
            for piece in pieces:
                try:
                    parts = parts_of(piece.ranges, self._encrypted.get(piece.name))
                except Damaged as fault:
                    for each in (self._catalog, self._others):
                        each.note_read(piece.name, is_good=False)
                    self.faults.append(fault.message)
                    continue
                # Verify a piece of another backup against the digest. Even if its chunk has the same id and time of
                # allocation, it can have other bytes, if the writing machine was reset to a snapshot (see
                # ``identities``).
                if catalog is self._others and identity and parts_differ(identity.digest, parts):
                    catalog.note_read(piece.name, is_good=False)
                    continue
                yield from parts
                ranges = without(ranges, piece.ranges)
        return ranges

    def _pieces(self, catalog: Catalog, chunk: int, identity: Identity | None) -> list[Piece]:
        return [
            each
            for each in catalog.pieces(chunk)
            if each.name not in self._wrong and (identity is None or identity.admits(each))
        ]

    def _load_others(self) -> None:
        with self._lock:
            heads = [] if self._has_others else self._heads
            for head in (
                heads
                if wrongbackups.are_examined(heads)
                else wrongbackups.find_wrong(self._encrypted, heads, {})
            ):
                if head.cluster == self._head.cluster and head.name != self._head.name:
                    with suppress(Damaged):
                        self._others.add(wrongbackups.right_pieces(self._encrypted, head))
            self._has_others = True


def in_threads[T, R](work: Callable[[T], R], items: Iterable[T]) -> Iterator[R]:
    """Run ``work`` on each item in threads, and yield the results in order. Only a few items are taken ahead."""
    running: deque[Future[R]] = deque()
    with ThreadPoolExecutor(THREADS) as pool:
        try:
            for item in items:
                running.append(pool.submit(work, item))
                if len(running) > 2 * THREADS:
                    yield running.popleft().result()
            while running:
                yield running.popleft().result()
        finally:
            pool.shutdown(cancel_futures=True)
