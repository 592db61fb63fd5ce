"""Gets and caches the range tickets of a guest, who may read only those bytes of a chunk that belong to its files.

To save requests, the mount asks for a longer span of the file than it is about to read, and uses each ticket for most
of its life. For a small file, it also asks for the neighbouring inode numbers: files that were made together have
consecutive numbers, and their bytes lie side by side. The metaserver gives no ticket for a number that is not a file of
this guest, and that is no error.
"""

from bisect import bisect_left, bisect_right
from collections.abc import Callable, Iterator
from typing import Final, NamedTuple

import trio
from cachetools import LRUCache

from cloudverge_client.servers.chunktickets import USABLE
from cloudverge_client.servers.metaserver import MetaClient
from cloudverge_client.servers.sessioninfo import Rights
from cloudverge_protocol.ids import ROOT_INODE, ChunkId, InodeId
from cloudverge_protocol.messages import Place, RangeTicket, Span, Tickets

SPAN_BYTES: Final = 64 * 1024 * 1024  # tickets are requested for up to this much of a file at once
SMALL_BYTES: Final = 128 * 1024  # for a file up to this size, the neighbours' tickets are requested, too
# Inode numbers per request; these are about 64 files, because dentries take their ids from the same numbers.
NUMBERS: Final = 128
CHUNKS_MAX: Final = 1024  # the most chunks whose tickets are cached
RANGES_MAX: Final = 4096  # the most cached ranges of one chunk


class Right(NamedTuple):
    """A ticket to read [start, end) of a chunk, with the replicas to read from."""

    start: int
    end: int
    ticket: str
    places: tuple[Place, ...]
    until: float  # the ticket is used until this time of the event loop's clock


class RangeBook:
    """The cached range tickets by chunk. ``clock`` is the event loop's clock."""

    def __init__(
        self, meta: MetaClient, rights: Rights, clock: Callable[[], float] = trio.current_time
    ) -> None:
        self._meta = meta
        self._rights = rights
        self._clock = clock
        self._held: LRUCache[ChunkId, list[Right]] = LRUCache(CHUNKS_MAX)  # by start, not overlapping
        self._asking = trio.Lock()

    async def right(self, ino: InodeId, offset: int, chunk: ChunkId, start: int, end: int) -> Right | None:
        """Get a ticket for [start, end) of ``chunk``, which is the file ``ino`` from ``offset`` on.

        Returns None if the metaserver gives none.
        """
        found = self._find(chunk, start, end)
        if found is not None:
            return found
        # Look again under the lock: an earlier request may have brought our ticket, too.
        async with self._asking:
            found = self._find(chunk, start, end)
            if found is None:
                await self._ask(spans_for(ino, offset, end - start))
                found = self._find(chunk, start, end)
        return found

    def forget(self, chunk: ChunkId, ticket: str) -> None:
        """Drop a ticket after a failed read, so that the next read asks for a new one, and for the replicas."""
        self._held[chunk] = [right for right in self._held.get(chunk, ()) if right.ticket != ticket]

    def _find(self, chunk: ChunkId, start: int, end: int) -> Right | None:
        held = self._held.get(chunk)
        if held is None:
            return None
        index = bisect_right(held, start, key=_start) - 1
        if index < 0 or held[index].end < end or held[index].until < self._clock():
            return None
        return held[index]

    async def _ask(self, spans: tuple[Span, ...]) -> None:
        asked_at, rights = self._clock(), self._rights
        request = Tickets(rights.space, rights.session, rights.incarnation, rights.lease_epoch, spans=spans)
        reply = await self._meta.tickets(request)
        until = asked_at + reply.life_s * USABLE
        for chunk in {given.chunk for given in reply.ranges}:
            self._drop_expired(chunk)
        tickets: dict[str, str] = {}  # many ranges have the same ticket, so store its string once
        for given in reply.ranges:
            self._take(given, tickets.setdefault(given.ticket, given.ticket), until)

    def _drop_expired(self, chunk: ChunkId) -> None:
        held = self._held.get(chunk)
        if held:
            now = self._clock()
            held[:] = [right for right in held if now < right.until]

    def _take(self, given: RangeTicket, ticket: str, until: float) -> None:
        right = Right(given.offset, given.offset + given.length, ticket, given.places, until)
        held = self._held.setdefault(given.chunk, [])
        index = _put(held, right)
        if len(held) > RANGES_MAX:
            # Drop the range at the end that is farther from the new one.
            del held[0 if index > RANGES_MAX // 2 else -1]


def spans_for(ino: InodeId, offset: int, length: int) -> tuple[Span, ...]:
    """The spans to request tickets for, before reading ``length`` bytes at ``offset``. The needed span is the first."""
    first = Span(ino, offset, max(length, SPAN_BYTES - offset % SPAN_BYTES))
    if offset or length > SMALL_BYTES:
        return (first,)
    low = ino - ino % NUMBERS
    near = range(max(low, ROOT_INODE + 1), low + NUMBERS)
    return first, *(Span(InodeId(number), 0, SMALL_BYTES) for number in near if number != ino)


def _put(held: list[Right], right: Right) -> int:
    """Insert ``right`` into the sorted list ``held``, and trim the ranges that it overlaps. Returns its index."""
    low = bisect_right(held, right.start, key=_start)
    if low and held[low - 1].end > right.start:
        low -= 1
    high = bisect_left(held, right.end, lo=low, key=_start)
    beside = [part for old in held[low:high] for part in _beside(old, right)]
    index = bisect_right(beside, right.start, key=_start)
    held[low:high] = [*beside[:index], right, *beside[index:]]
    return low + index


def _start(right: Right) -> int:
    return right.start


def _beside(old: Right, new: Right) -> Iterator[Right]:
    """The parts of ``old`` outside of ``new``. The old ticket stays valid for them."""
    if old.start < new.start:
        yield old._replace(end=min(old.end, new.start))
    if old.end > new.end:
        yield old._replace(start=max(old.start, new.end))
