"""Range tickets: rights to exact byte ranges of chunks, for guests and for members who may only read.

Small files of different folders share blocks of a chunk with each other, and with deleted and replaced contents. So
such a session must not get whole chunks or blocks. It asks for parts of files (*spans*). For those that it may read
now, it gets tickets with a list of (offset, length) in one chunk each. The chunkserver sends only these bytes.

Both the parts in a request and the ranges in a ticket are limited (a token has 4 KiB). Parts that do not fit are left
out at the end, and the mount asks for them again.
"""

from collections.abc import Iterable, Sequence
from itertools import batched
from typing import Final

from cloudverge_auth.tokens import Identity
from cloudverge_metaserver.access.guestpast import visible_past
from cloudverge_metaserver.access.subtree import readable
from cloudverge_metaserver.access.subtreenumbers import Scope
from cloudverge_metaserver.access.tickets import TicketDesk
from cloudverge_metaserver.chunks.rows import chunk_places
from cloudverge_metaserver.database.database import Database
from cloudverge_metaserver.database.past import enter
from cloudverge_metaserver.database.rows import Connection, unpack_extents
from cloudverge_protocol.errors import Code, ProtocolFault
from cloudverge_protocol.extents import clip
from cloudverge_protocol.ids import FILE_BYTES_MAX, ChunkId, InodeId, SpaceId, region_of
from cloudverge_protocol.inodes import Extent
from cloudverge_protocol.messages import Place, RangeTicket, Span
from cloudverge_protocol.moments import moment_of, present

SPANS_MAX: Final = 256
RANGES_MAX: Final = 4_096  # the most ranges for one request
RANGES_PER_TICKET: Final = 64
REGIONS_MAX: Final = 64  # the most regions of files that are read for one request

PIECES_MAX: Final = 100_000  # the most extents for one request, unless its first region has more

_REGIONS: Final = f"""
    select n, packed from (
        select k.n, e.packed, e.pieces, sum(e.pieces) over (order by k.n rows unbounded preceding) as so_far
        from unnest($2::bigint[], $3::bigint[]) with ordinality k(ino, region, n)
        cross join lateral (
            select packed, pieces from meta.extents where space = $1 and ino = k.ino and region = k.region offset 0
        ) e
    ) f where so_far - pieces = 0 or so_far <= {PIECES_MAX} order by n limit $4
"""  # noqa: S608  # our own number

Range = tuple[int, int]


class RangeTickets:
    """Signs range tickets."""

    def __init__(self, database: Database, desk: TicketDesk) -> None:
        self._database, self._desk = database, desk

    async def tickets(
        self, identity: Identity, spans: Sequence[Span], now_s: float
    ) -> tuple[RangeTicket, ...]:
        """Sign tickets for the bytes of these parts of files. A span that the caller may not read gets no ticket.

        The result has one ``RangeTicket`` for each contiguous range of a chunk in which these bytes are stored. Up to
        ``RANGES_PER_TICKET`` ranges of one chunk carry the same signed token.
        """
        if len(spans) > SPANS_MAX:
            raise ProtocolFault(Code.BAD_REQUEST, f"more than {SPANS_MAX} spans at once")
        scope = Scope(identity.root)
        wanted = [Span(scope.inward(span.ino), span.offset, span.length) for span in spans if _is_sane(span)]
        async with self._database.snapshot() as connection:
            found = await readable(connection, identity, (span.ino for span in wanted))
            extents = await _extents(
                connection, identity.space, [span for span in wanted if span.ino in found]
            )
            past = await visible_past(connection, identity, (span.ino for span in wanted))
            extents += await _past_extents(
                connection, identity.space, [each for each in wanted if each.ino in past]
            )
            del extents[RANGES_MAX:]
            chunks = list(dict.fromkeys(extent.chunk for extent in extents))
            located = await chunk_places(connection, identity.space, chunks)
        runs = runs_of(extents)
        return tuple(
            RangeTicket(chunk, *run, ticket, located[chunk].places)
            for chunk in chunks
            if chunk in located
            for run, ticket in self._signed(identity, chunk, located[chunk].places, runs[chunk], now_s)
        )

    def _signed(
        self, identity: Identity, chunk: ChunkId, places: Sequence[Place], runs: Sequence[Range], now_s: float
    ) -> Iterable[tuple[Range, str]]:
        servers = [place.server for place in places]
        for part in batched(runs, RANGES_PER_TICKET):
            ticket = self._desk.ranges(identity, chunk, servers, part, now_s)
            yield from ((run, ticket) for run in part)


def _is_sane(span: Span) -> bool:
    return 0 <= span.offset <= FILE_BYTES_MAX and 0 < span.length <= FILE_BYTES_MAX - span.offset


async def _extents(connection: Connection, space: SpaceId, spans: Sequence[Span]) -> list[Extent]:
    """The extents of these spans, clipped to the spans. Beyond ``RANGES_MAX``, the later ones are left out."""
    keys: dict[tuple[InodeId, int], list[Span]] = {}
    for span in dict.fromkeys(spans):
        first, last = region_of(span.offset), region_of(span.offset + span.length - 1)
        for region in range(first, min(last, first + REGIONS_MAX) + 1):
            # Look up the first region of every span, even beyond ``REGIONS_MAX``. A mount also asks for the inode
            # numbers near a small file, and many of these are no files. They would otherwise use up the limit, and real
            # files would get no tickets. The query still returns at most ``REGIONS_MAX`` regions.
            if region == first or len(keys) < REGIONS_MAX or (span.ino, region) in keys:
                keys.setdefault((span.ino, region), []).append(span)
    found: list[Extent] = []
    wanted = list(keys)
    inos, regions = [ino for ino, _ in wanted], [region for _, region in wanted]
    for number, packed in (
        await connection.fetch(_REGIONS, space, inos, regions, REGIONS_MAX) if wanted else ()
    ):
        extents = unpack_extents(packed)
        for span in keys[wanted[number - 1]]:
            found += clip(extents, span.offset, span.offset + span.length)
            if len(found) >= RANGES_MAX:
                return found[:RANGES_MAX]
    return found


async def _past_extents(connection: Connection, space: SpaceId, spans: Sequence[Span]) -> list[Extent]:
    """Like ``_extents``, for spans in snapshots.

    Only the spans in the same snapshot as the first one are read. The mount asks for the others again.
    """
    moment = moment_of(spans[0].ino) if spans else 0
    rows = await enter(connection, space, moment) if moment else None
    own = [
        Span(present(span.ino), span.offset, span.length) for span in spans if moment_of(span.ino) == moment
    ]
    return [] if rows is None else await _extents(rows, space, own)


def runs_of(extents: Iterable[Extent]) -> dict[ChunkId, list[Range]]:
    """The bytes of each chunk that the extents refer to, as (offset, length), sorted and without overlaps."""
    ends: dict[ChunkId, list[list[int]]] = {}
    for extent in sorted(extents, key=lambda each: (each.chunk, each.chunk_offset)):
        runs = ends.setdefault(extent.chunk, [])
        start, end = extent.chunk_offset, extent.chunk_offset + extent.length
        if runs and start <= runs[-1][1]:
            runs[-1][1] = max(runs[-1][1], end)
        else:
            runs.append([start, end])
    return {chunk: [(start, end - start) for start, end in runs] for chunk, runs in ends.items()}
