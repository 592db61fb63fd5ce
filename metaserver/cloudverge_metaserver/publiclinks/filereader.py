"""Reads the bytes of a committed file, in order, for clients without a mount.

The database gives the extents, chunkservers the bytes. Every block is verified against its checksum before a byte of
it is sent (I5). If a replica fails or is damaged, the next one is asked, and the damage is reported. Only one region
of extents and a few pieces are in memory at a time, whatever the size of the file. If the file changes during the
read, the read ends, because the rest would belong to another version.
"""

import asyncio
import time
from collections import deque
from collections.abc import AsyncGenerator, AsyncIterator, Callable
from dataclasses import dataclass, field
from itertools import pairwise
from typing import Final, NamedTuple

import structlog

from cloudverge_metaserver.access.tickets import TicketDesk
from cloudverge_metaserver.chunks.connections import Links
from cloudverge_metaserver.chunks.rows import chunk_places
from cloudverge_metaserver.database.database import Database
from cloudverge_metaserver.database.rows import INODE, inode_of, unpack_extents
from cloudverge_protocol.checksum import Buffer, piece_crcs
from cloudverge_protocol.errors import ChunkFault, CloudVergeError, Code, Refused, Unavailable
from cloudverge_protocol.extents import plan_read
from cloudverge_protocol.ids import BLOCK_BYTES, REGION_BYTES, ChunkId, InodeId, ServerId, SpaceId
from cloudverge_protocol.inodes import Extent, Extents, Inode
from cloudverge_protocol.messages import Place, Read, ReadReply

_log = structlog.get_logger("cloudverge.metaserver")

PIECE_BYTES: Final = 1024 * 1024  # of one READ
AHEAD: Final = 2  # pieces to fetch while one is being sent
READ_WITHIN_S: Final = 10.0
KNOWN_MAX: Final = 4096  # the most chunk locations, and the most tickets, in memory for one file
TICKET_KEPT_S: Final = 20.0
ZEROES: Final = memoryview(bytes(PIECE_BYTES))

_INODE: Final = f"select {INODE} from meta.inodes i where i.space = $1 and i.ino = $2"  # noqa: S608
_REGION: Final = "select packed, version from meta.extents where space = $1 and ino = $2 and region = $3"

Suspect = Callable[[ServerId, ChunkId], None]


class Piece(NamedTuple):
    """``length`` bytes of the file: from a chunk, or zeroes (``chunk`` 0)."""

    length: int
    chunk: ChunkId
    chunk_offset: int


def pieces_of(extents: Extents, start: int, end: int) -> list[Piece]:
    """The reads for [start, end) of a file. Adjacent bytes of a chunk are merged, up to PIECE_BYTES."""
    pieces: list[Piece] = []
    for _, length, extent in plan_read(extents, start, end - start):
        for piece in _split(length, extent):
            last = pieces[-1] if pieces else None
            if last is not None and _follows(last, piece):
                pieces[-1] = last._replace(length=last.length + piece.length)
            else:
                pieces.append(piece)
    return pieces


def _split(length: int, extent: Extent | None) -> list[Piece]:
    chunk, first = (extent.chunk, extent.chunk_offset) if extent is not None else (ChunkId(0), 0)
    return [
        Piece(min(PIECE_BYTES, length - at), chunk, first + at if chunk else 0)
        for at in range(0, length, PIECE_BYTES)
    ]


def _by_blocks(piece: Piece) -> list[Piece]:
    first, end = piece.chunk_offset, piece.chunk_offset + piece.length
    edges = [first, *range(first - first % BLOCK_BYTES + BLOCK_BYTES, end, BLOCK_BYTES), end]
    return [Piece(stop - start, piece.chunk, start) for start, stop in pairwise(edges)]


def _follows(last: Piece, piece: Piece) -> bool:
    return (
        last.chunk == piece.chunk != 0
        and last.chunk_offset + last.length == piece.chunk_offset
        and last.length + piece.length <= PIECE_BYTES
    )


def verified(reply: ReadReply, body: memoryview, offset: int, length: int) -> memoryview:
    """The requested bytes of a READ reply.

    Raises ChunkFault: BAD_CHECKSUM unless all checksums are correct, MOVED if the file has changed and its old bytes
    were removed.
    """
    if (
        reply.start % BLOCK_BYTES
        or not reply.start <= offset <= offset + length <= reply.start + len(body)
        or piece_crcs(body, reply.start) != list(reply.crcs)
    ):
        raise ChunkFault(Code.BAD_CHECKSUM, "the bytes received do not match their checksums")
    if not reply.has_all(offset, offset + length):
        raise ChunkFault(Code.MOVED, "the file was changed while it was read")
    return body[offset - reply.start : offset - reply.start + length]


@dataclass
class _Reading:
    """A file that is being read, with the servers and tickets for its chunks."""

    space: SpaceId
    inode: Inode
    places: dict[ChunkId, tuple[Place, ...]] = field(default_factory=dict)
    tickets: dict[tuple[ChunkId, ServerId], tuple[str, float]] = field(default_factory=dict)


class Contents:
    """Reads files."""

    def __init__(self, database: Database, links: Links, desk: TicketDesk, suspect: Suspect) -> None:
        self._database, self._links, self._desk, self._suspect = database, links, desk, suspect

    async def find(self, space: SpaceId, ino: InodeId) -> Inode:
        """Read the inode of a file.

        Raises Refused(NOT_FOUND) unless it is a regular file with a name, and Unavailable while it is being uploaded.
        """
        async with self._database.connection() as connection:
            record = await connection.fetchrow(_INODE, space, ino)
        inode = inode_of(record) if record is not None else None
        if inode is None or not inode.is_file or not inode.nlink:
            raise Refused(Code.NOT_FOUND, "there is no such file")
        if inode.upload:
            raise Unavailable(Code.UNAVAILABLE, "this file is still being uploaded: try again later")
        return inode

    async def read(self, space: SpaceId, inode: Inode, start: int, end: int) -> AsyncGenerator[Buffer]:
        """The bytes [start, end) of a file from ``find``; raises Refused(STALE) if it has changed since."""
        reading = _Reading(space, inode)
        fetching: deque[asyncio.Task[Buffer]] = deque()
        try:
            async for piece in self._plan(reading, start, end):
                fetching.append(asyncio.create_task(self._fetch(reading, piece)))
                if len(fetching) > AHEAD:
                    yield await fetching.popleft()
            while fetching:
                yield await fetching.popleft()
        finally:
            for task in fetching:
                task.cancel()
            await asyncio.gather(*fetching, return_exceptions=True)

    async def _plan(self, reading: _Reading, start: int, end: int) -> AsyncIterator[Piece]:
        at = start
        while at < end:
            until = min(end, (at // REGION_BYTES + 1) * REGION_BYTES)
            for piece in pieces_of(await self._region(reading, at // REGION_BYTES), at, until):
                yield piece
            at = until

    async def _region(self, reading: _Reading, region: int) -> Extents:
        space, inode = reading.space, reading.inode
        async with self._database.snapshot() as connection:
            record = await connection.fetchrow(_INODE, space, inode.ino)
            row = await connection.fetchrow(_REGION, space, inode.ino, region)
        now = inode_of(record) if record is not None else None
        # A region without a row is a hole, but a change since the download began may have made that hole. So it is
        # given the inode's present version, and counts as changed if the inode has changed at all.
        if now is None or not now.nlink or _changed(inode, now, row["version"] if row else now.version):
            raise Refused(Code.STALE, "the file was changed while it was read")
        extents = unpack_extents(row["packed"]) if row else ()
        if len(reading.places) > KNOWN_MAX:
            reading.places.clear()
        reading.places.update(await self._locate(space, {extent.chunk for extent in extents}))
        return extents

    async def _locate(self, space: SpaceId, chunks: set[ChunkId]) -> dict[ChunkId, tuple[Place, ...]]:
        if not chunks:
            return {}
        async with self._database.connection() as connection:
            found = await chunk_places(connection, space, chunks)
        return {chunk: located.places for chunk, located in found.items()}

    async def _fetch(self, reading: _Reading, piece: Piece) -> Buffer:
        if not piece.chunk:
            return ZEROES[: piece.length]
        try:
            return await self._fetch_from(reading, piece)
        except CloudVergeError:  # its replicas may have moved, or the signing key may have changed
            reading.tickets.clear()
            reading.places.update(await self._locate(reading.space, {piece.chunk}))
        try:
            return await self._fetch_from(reading, piece)
        except Unavailable:  # each replica may have other good blocks
            return b"".join([await self._fetch_from(reading, each) for each in _by_blocks(piece)])

    async def _fetch_from(self, reading: _Reading, piece: Piece) -> memoryview:
        for place in reading.places.get(piece.chunk, ()):
            request = Read(
                self._ticket(reading, piece.chunk, place), piece.chunk, piece.chunk_offset, piece.length
            )
            try:
                reply, body = await self._links.read(place, request, READ_WITHIN_S)
                return verified(reply, body, piece.chunk_offset, piece.length)
            except CloudVergeError as error:
                _log.info("replica passed over", chunk=piece.chunk, place=place, reason=error.message)
                if error.code in (Code.BAD_CHECKSUM, Code.DAMAGED):
                    self._suspect(place.server, piece.chunk)
                # Try this server last from now on, or each further block would wait for it.
                elif isinstance(error, Unavailable):
                    others = (each for each in reading.places.get(piece.chunk, ()) if each != place)
                    reading.places[piece.chunk] = (*others, place)
        raise Unavailable(Code.UNAVAILABLE, f"no good copy of chunk {piece.chunk} can be had now: try again")

    def _ticket(self, reading: _Reading, chunk: ChunkId, place: Place) -> str:
        """The metaserver's ticket to read a chunk on this chunkserver.

        It is reused for a while, so that the chunkserver need not verify a new signature for each read.
        """
        now_s = time.time()
        known = reading.tickets.get((chunk, place.server))
        if known is None or not 0 <= now_s - known[1] < TICKET_KEPT_S:
            if len(reading.tickets) > KNOWN_MAX:
                reading.tickets.clear()
            known = (self._desk.read_one(reading.space, chunk, (place.server,), now_s), now_s)
            reading.tickets[chunk, place.server] = known
        return known[0]


def _changed(before: Inode, now: Inode, region_version: int) -> bool:
    """Whether the contents are different now. Changes of rights or owner do not count."""
    return now.version != before.version and (
        (now.size, now.mtime_ns) != (before.size, before.mtime_ns) or region_version > before.version
    )
