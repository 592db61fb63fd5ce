"""Downloads the bytes of pinned files into their local database (the *store*), from the disk cache or the servers.

``Keeper`` lists the wanted *versions* in the store: each is the size and the extents of a file. The download leaves the
network to programs that wait for bytes, and pauses while the disk is nearly full.
"""

from collections.abc import Iterator
from contextlib import nullcontext
from functools import partial
from typing import Final, Protocol

import trio

from cloudverge_client.journal.accept import Ledger
from cloudverge_client.metadata.databasewriter import ReplicaWriter
from cloudverge_client.operations.runner import Runner
from cloudverge_client.pins.keeper import Keeper
from cloudverge_client.pins.store import KeptStore
from cloudverge_client.pins.tables import Tables, Version
from cloudverge_client.pins.walking import Walker
from cloudverge_host.caps import cap
from cloudverge_protocol import extents as arithmetic
from cloudverge_protocol.errors import CloudVergeError, Code, NoRoom, Refused
from cloudverge_protocol.ids import InodeId, region_of
from cloudverge_protocol.inodes import Extent, Extents

PART_BYTES: Final = 1024 * 1024
AT_ONCE: Final = 8  # small files at a time; large ones go one by one, because one fills the network
PAGE: Final = cap(500, tiny=3)
RETRY_S: Final = 5.0
YIELD_S: Final = 0.2
# The longest wait before each part, so that a program that never stops reading cannot starve a pin.
YIELD_MAX_S: Final = 5.0


class Source(Protocol):
    """The part of ``Content`` that is needed here."""

    waiting_reads: int

    async def fetch(self, ino: InodeId, offset: int, length: int) -> bytes: ...
    def cached_bytes(self, extents: Extents) -> int: ...


class Fetcher:
    """Downloads in rounds. ``failure`` is the first error of the last round, with the version that failed, if any.

    ``left`` has, for each folder, the number of files that are not completely downloaded, and their bytes.
    """

    def __init__(
        self,
        ledger: Ledger,
        runner: Runner,
        writer: ReplicaWriter,
        walker: Walker,
        source: Source,
        store: KeptStore,
        keeper: Keeper,
    ) -> None:
        self._ledger, self._runner, self._writer, self._walker = ledger, runner, writer, walker
        self._source, self._store, self._keeper = source, store, keeper
        self._large = trio.Lock()
        self._is_durable = False
        self.left: dict[int, tuple[int, int]] = {}
        self.failure: tuple[Version | None, CloudVergeError] | None = None
        self._failure: tuple[Version | None, CloudVergeError] | None = None

    @property
    def is_done(self) -> bool:
        """Whether all wanted bytes are on the disk."""
        return self._is_durable and not self._keeper.wanted.is_set()

    async def run(self) -> None:
        """Runs until cancelled."""
        while True:
            with trio.move_on_after(float("inf") if self._is_durable else RETRY_S):
                await self._keeper.wanted.wait()
            self._keeper.wanted, self._is_durable, self._failure = trio.Event(), False, None
            try:
                await self._round()
            except CloudVergeError as error:
                self._failure = None, error
            self.failure = self._failure
            self._keeper.progress.notify()

    async def _round(self) -> None:
        if self._store.is_empty:
            self.left, self._is_durable = {}, True
            return
        self.left, after = await self._store.write(Tables.wanted_by_folder), 0
        while page := await self._store.write(partial(Tables.wanted, after=after, count=PAGE)):
            after, todo = page[-1].id, iter(page)
            async with trio.open_nursery() as nursery:
                for _ in range(AT_ONCE):
                    nursery.start_soon(self._work, todo)
        self.left = await self._store.write(Tables.wanted_by_folder)
        await self._store.write(Tables.sync)
        await self._writer.write_durably()
        self._is_durable = not self.left

    async def _work(self, todo: Iterator[Version]) -> None:
        for version in todo:
            try:
                await self._fetch(version)
            except CloudVergeError as error:
                self._failure = self._failure or (version, error)
                self.failure = self._failure

    async def _fetch(self, version: Version) -> None:
        gaps = await self._store.write(lambda tables: tables.missing(version.id))
        size = sum(gap.length for gap in gaps)
        if self._ledger.rights.contact.is_away and self._source.cached_bytes(tuple(gaps)) < size:
            return
        async with self._large if size > PART_BYTES else nullcontext():
            for part in _parts(gaps):
                if not await self._fetch_part(version.ino, part):
                    return  # the file has changed, and ``Keeper`` will ask for the newer version
                self._count(version.folder, 0, part.length)
        if await self._store.write(lambda tables: tables.settle(version)):
            self._count(version.folder, 1, 0)

    def _count(self, folder: int, files: int, size: int) -> None:
        had_files, had_size = self.left.pop(folder, (0, 0))
        if had_files > files:
            self.left[folder] = had_files - files, max(0, had_size - size)

    async def _fetch_part(self, ino: int, part: Extent) -> bool:
        """Download and store a part of a file. Returns False if the file has other bytes there now."""
        if self._store.room_bytes() < part.length:
            raise NoRoom(
                Code.NO_SPACE, "the disk of this device is nearly full: free some space, or use cv unpin"
            )
        with trio.move_on_after(YIELD_MAX_S):
            while self._source.waiting_reads:  # noqa: ASYNC110  an event would cost each read more
                await trio.sleep(YIELD_S)
        if not await self._has(ino, part):
            return False
        data = await self._source.fetch(InodeId(ino), part.offset, part.length)
        if not await self._has(ino, part):
            return False
        await self._store.write(lambda tables: tables.put(part, data))
        return True

    async def _has(self, ino: int, part: Extent) -> bool:
        """Whether this range of the file still refers to these bytes of the chunk."""
        self._walker.check_whole()
        try:
            extents = await self._runner.retry(self._ledger.local.extents, ino, region_of(part.offset))
        except Refused:
            return False
        found, shift = arithmetic.clip(extents, part.offset, part.end), part.chunk_offset - part.offset
        is_same = all((each.chunk, each.chunk_offset - each.offset) == (part.chunk, shift) for each in found)
        return is_same and arithmetic.bytes_in(found) == part.length


def _parts(gaps: list[Extent]) -> Iterator[Extent]:
    """Cut at multiples of PART_BYTES in the file, so that no part lies in two regions."""
    for gap in gaps:
        for start in range(gap.offset - gap.offset % PART_BYTES, gap.end, PART_BYTES):
            yield from arithmetic.clip((gap,), start, start + PART_BYTES)
