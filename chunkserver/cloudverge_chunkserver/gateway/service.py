"""The frame port of a gateway. It checks tickets as every chunkserver does, and takes no appends.

Only READ uses the caches. What the metaserver asks is answered from the bucket itself.
"""

import asyncio
import time
from collections.abc import Awaitable, Callable
from typing import Any, Final

from cloudverge_auth.tokens import ChunkTicket
from cloudverge_chunkserver.appendrules import no_chunk
from cloudverge_chunkserver.blockchecks import Span, crcs_of, damaged, plan_read, unused_in
from cloudverge_chunkserver.chunks import State
from cloudverge_chunkserver.connections import Links
from cloudverge_chunkserver.gateway.bucket import Bucket, path_of
from cloudverge_chunkserver.gateway.objectformat import StoredChunk
from cloudverge_chunkserver.gateway.reading import Reader
from cloudverge_chunkserver.gateway.uploading import make_object
from cloudverge_chunkserver.rights import Rights
from cloudverge_chunkserver.service import exact_reply, handler_for, is_exact, raise_floors
from cloudverge_protocol.errors import Code, ProtocolFault, Unavailable
from cloudverge_protocol.ids import OBJECTS_AT_ONCE, ChunkId, Epoch
from cloudverge_protocol.messages import (
    BucketList,
    BucketListed,
    BucketMark,
    BucketMarked,
    Empty,
    FrameType,
    Message,
    Read,
    ReadReply,
    ReplicaDelete,
    ReplicaDigest,
    ReplicaFetch,
    ReplicaStat,
    ReplicaState,
    ReplicaStates,
    ReplicaVerified,
    ReplicaVerify,
)
from cloudverge_protocol.sidecar import SidecarDamaged
from cloudverge_wire.peer import Answer, Peer
from cloudverge_wire.rights import CHUNKSERVER_FRAMES
from cloudverge_wire.routerights import check_declared

# Just less than mounts and servers wait, so that they learn the reason.
MOUNT_WAITS_S: Final = 3.5
SERVER_WAITS_S: Final = 9.0
DAMAGED_MAX: Final = 1000
DAMAGED_FOR_S: Final = 60.0  # by then the metaserver has had the object verified, perhaps by another gateway


class GatewayService:
    """``history``: that of the metaserver's database."""

    def __init__(
        self, bucket: Callable[[], Bucket], history: Callable[[], str], rights: Rights, links: Links
    ) -> None:
        self._bucket, self._history, self._rights, self._links = bucket, history, rights, links
        self.reader = Reader(bucket)
        self._damaged: dict[ChunkId, float] = {}  # when a read has failed
        self.read_bytes = self.uploaded_bytes = 0
        self._uploading = asyncio.Lock()
        self._handlers: dict[FrameType, Callable[[Any], Answer | Awaitable[Answer]]] = {
            FrameType.READ: self._read,
            FrameType.REPLICA_STAT: self._stat,
            FrameType.REPLICA_VERIFY: self._verify,
            FrameType.REPLICA_FETCH: self._upload,
            FrameType.REPLICA_DELETE: self._delete,
            FrameType.REPLICA_DIGEST: self._digest,
            FrameType.BUCKET_LIST: self._list,
            FrameType.BUCKET_MARK: self._mark,
            FrameType.EPOCHS: lambda message: raise_floors(rights, message),
        }
        check_declared(self._handlers, CHUNKSERVER_FRAMES)

    def handle(
        self, peer: Peer, kind: FrameType, message: Message, _body: memoryview
    ) -> Answer | Awaitable[Answer]:
        """Handle one request."""
        return handler_for(self._handlers, self._rights, peer, kind, message)(message)

    async def _read(self, message: Read) -> Answer:
        right = self._rights.read(message)
        try:
            async with asyncio.timeout(MOUNT_WAITS_S if right.user else SERVER_WAITS_S):
                stored, span, parts = await self._verified(message, right)
        except TimeoutError:
            name = self._bucket().access.name
            raise Unavailable(Code.UNAVAILABLE, f"the bucket {name} does not answer in time") from None
        self._rights.read(message)  # the right may have ended meanwhile
        self.read_bytes += span.size
        if span.size and is_exact(message, right, stored.view):
            reply, data = exact_reply(message, stored.view, span, memoryview(b"".join(parts)))
            return reply, (data,)
        crcs = crcs_of(stored.view, span) if span.size else ()
        return ReadReply(span.start, crcs, unused_in(stored.view, span)), tuple(parts)

    async def _verified(
        self, message: Read, right: ChunkTicket
    ) -> tuple[StoredChunk, Span, list[memoryview]]:
        for _ in range(2):  # the object may have been written anew
            try:
                stored = await self.reader.head(message.chunk)
            except SidecarDamaged:
                self._note_damage(message.chunk)
                raise no_chunk() from None  # its space is unknown, so the caller may have no right to know more
            if stored is None or stored.table.header.space != right.space:
                raise no_chunk()
            span = plan_read(stored.view, message.offset, message.length)
            parts, bad = await self.reader.read(stored, span) if span.size else ([], [])
            if not bad:
                return stored, span, parts
            self.reader.forget(message.chunk)
        self._note_damage(message.chunk)
        raise damaged(message.chunk, bad)

    def damaged(self) -> list[int]:
        """The chunks in which reads have lately found bad blocks."""
        since_s = time.monotonic() - DAMAGED_FOR_S
        self._damaged = {chunk: at_s for chunk, at_s in self._damaged.items() if at_s > since_s}
        return list(self._damaged)

    def _note_damage(self, chunk: ChunkId) -> None:
        self._damaged[chunk] = time.monotonic()
        if len(self._damaged) > DAMAGED_MAX:
            del self._damaged[next(iter(self._damaged))]

    def _forget(self, chunk: ChunkId) -> None:
        self.reader.forget(chunk)
        self._damaged.pop(chunk, None)

    async def _state(self, chunk: ChunkId, *, with_ranges: bool) -> ReplicaState:
        try:
            stored = await self._bucket().head(chunk)
        except SidecarDamaged:
            return ReplicaState(chunk, State.DAMAGED.value, Epoch(0), 0)
        if stored is None:
            return ReplicaState(chunk, State.ABSENT.value, Epoch(0), 0)
        table = stored.table
        return ReplicaState(
            chunk,
            (State.DAMAGED if chunk in self._damaged or stored.is_cut_short else State.SEALED).value,
            table.header.epoch,
            table.length,
            is_cleaned=bool(table.unused),
            unused=unused_in(stored.view, Span(0, table.length)) if with_ranges else (),
            object_bytes=stored.stored_bytes,
        )

    def _check(self, message: ReplicaStat | ReplicaDelete) -> None:
        self._rights.control(message.ticket, *message.chunks)
        if len(message.chunks) > OBJECTS_AT_ONCE:
            raise ProtocolFault(Code.BAD_REQUEST, f"more than {OBJECTS_AT_ONCE} objects at once")

    async def _stat(self, message: ReplicaStat) -> Answer:
        self._check(message)
        is_single = len(message.chunks) == 1
        states = await asyncio.gather(*(self._state(each, with_ranges=is_single) for each in message.chunks))
        return ReplicaStates(tuple(states)), ()

    async def _verify(self, message: ReplicaVerify) -> Answer:
        self._rights.control(message.ticket, message.chunk)
        bucket, bad = self._bucket(), list[int]()
        try:
            stored = await bucket.head(message.chunk)
        except SidecarDamaged:
            return ReplicaVerified(0, (0,)), ()
        if stored is None:
            return ReplicaVerified(0, ()), ()
        async for _, blocks in bucket.read_all(stored, 0, stored.table.length):
            bad += blocks.bad
        if not bad:
            self._forget(message.chunk)
        return ReplicaVerified(stored.table.length, tuple(bad)), ()

    async def _digest(self, message: ReplicaDigest) -> Answer:
        self._rights.control(message.ticket, message.chunk)
        bucket = self._bucket()
        try:
            stored = await bucket.head(message.chunk)
        except SidecarDamaged:
            stored = None
        if stored is None:
            raise no_chunk()
        return await bucket.digest(stored, message.length, message.unused), ()

    async def _mark(self, message: BucketMark) -> Answer:
        self._rights.control(message.ticket, ChunkId(0))
        bucket = self._bucket()
        found = await bucket.mark()
        if message.new and found == message.expected:
            await bucket.check_owner(self._history())
            await bucket.set_mark(message.new)
        return BucketMarked(found), ()

    async def _upload(self, message: ReplicaFetch) -> Answer:
        self._rights.control(message.ticket, message.chunk)
        if self._uploading.locked():  # each has its chunk in memory twice
            raise Unavailable(Code.UNAVAILABLE, "this gateway is uploading another chunk: try again")
        async with self._uploading:
            bucket = self._bucket()
            stored = await make_object(self._links, message, bucket.access)
            await bucket.check_owner(self._history())
            await bucket.store.put(path_of(message.chunk), memoryview(stored))
            self.uploaded_bytes += len(stored)
            self._forget(message.chunk)
            return await self._state(message.chunk, with_ranges=False), ()

    async def _delete(self, message: ReplicaDelete) -> Answer:
        self._check(message)
        bucket = self._bucket()
        await bucket.check_owner(self._history())
        await asyncio.gather(*(bucket.store.delete(path_of(chunk)) for chunk in message.chunks))
        for chunk in message.chunks:
            self._forget(chunk)
        return Empty(), ()

    async def _list(self, message: BucketList) -> Answer:
        self._rights.control(message.ticket, ChunkId(0))  # a ticket for one chunk does not suffice
        return BucketListed(tuple(await self._bucket().listing(message.after))), ()
