"""The frame port: checks and answers each request.

``handle`` is called in the order of arrival. Before it returns, it does everything that depends on this order: for an
append, it decides, forwards and writes. Work that must wait (fsync, the rest of the chain, a slow disk) runs in a
task. So the appends of one connection are written in the order in which they were sent, and a reply is sent only when
its bytes are in place.
"""

import asyncio
from collections.abc import Awaitable, Callable, Mapping
from typing import Any, Final

import msgspec
import structlog

from cloudverge_auth.tokens import ChunkTicket, ServerTicket
from cloudverge_chunkserver import forwarding
from cloudverge_chunkserver.blockchecks import (
    Span,
    bad_in_span,
    crcs_of,
    plan_read,
    unused_in,
    without_unused,
)
from cloudverge_chunkserver.chunks import OpenChunk, SealedChunk, View
from cloudverge_chunkserver.cleaning import Cleaner
from cloudverge_chunkserver.connections import Links
from cloudverge_chunkserver.disk import Part, fault_of
from cloudverge_chunkserver.durablewaits import DurableWaits
from cloudverge_chunkserver.fetching import Fetcher
from cloudverge_chunkserver.groupcommit import Commits, Workers
from cloudverge_chunkserver.replicas import Replicas, ReplicaStatus
from cloudverge_chunkserver.rights import Rights
from cloudverge_chunkserver.store import ChunkStore
from cloudverge_protocol.checksum import piece_crcs
from cloudverge_protocol.errors import ChunkFault, Code, ProtocolFault
from cloudverge_protocol.ids import LIST_PARTS, ChunkId, Epoch, ServerId
from cloudverge_protocol.messages import (
    Append,
    AppendReply,
    Empty,
    Epochs,
    FrameType,
    Message,
    Read,
    ReadReply,
    Receipt,
    ReplicaClean,
    ReplicaDelete,
    ReplicaDigest,
    ReplicaFetch,
    ReplicaList,
    ReplicaListed,
    ReplicaSeal,
    ReplicaStat,
    ReplicaState,
    ReplicaStates,
    ReplicaVerified,
    ReplicaVerify,
)
from cloudverge_protocol.receipts import make_receipt
from cloudverge_wire.admission import unauthorized
from cloudverge_wire.peer import Answer, Peer
from cloudverge_wire.rights import CHUNKSERVER_FRAMES
from cloudverge_wire.routerights import check_declared

log = structlog.get_logger("cloudverge.chunkserver")

STATS_MAX: Final = 10_000


def handler_for[Handler](
    handlers: Mapping[FrameType, Handler], rights: Rights, peer: Peer, kind: FrameType, message: Message
) -> Handler:
    """Raises if the caller is a server that was removed, lacks the declared right, or if there is no handler."""
    if isinstance(peer.identity, ServerTicket) and peer.identity.server in rights.removed:
        raise unauthorized()
    handler = handlers.get(kind)
    if handler is None:
        raise ProtocolFault(Code.BAD_REQUEST, f"a chunkserver does not answer {kind.name}")
    rights.ticket(getattr(message, "ticket", ""), CHUNKSERVER_FRAMES[kind])
    return handler


def is_exact(message: Read, right: ChunkTicket, view: View) -> bool:
    """Whether to answer with ``exact_reply``. Only a reply of whole blocks can tell of unused or missing bytes."""
    if right.ranges:
        return True
    wanted = Span(message.offset, message.length)
    return message.exact and wanted.start + wanted.size <= view.length and not unused_in(view, wanted)


def exact_reply(message: Read, view: View, span: Span, good: memoryview) -> tuple[ReadReply, memoryview]:
    """An answer with only the wanted bytes of the verified blocks in ``span``."""
    if unused_in(view, Span(message.offset, message.length)):
        raise ChunkFault(
            Code.MOVED, f"chunk {message.chunk} has an old version of the file, which was removed"
        )
    good = good[message.offset - span.start :][: message.length]
    return ReadReply(message.offset, tuple(piece_crcs(good, message.offset))), good


def raise_floors(rights: Rights, message: Epochs) -> Answer:
    """Answer EPOCHS."""
    rights.control(message.ticket)
    rights.raise_floors(message.spaces)
    rights.removed |= frozenset(message.removed)
    return Empty(), ()


class Service:
    """The handlers. ``server`` is set when the metaserver has given this server an id."""

    def __init__(
        self,
        store: ChunkStore,
        commits: Commits,
        workers: Workers,
        rights: Rights,
        links: Links,
        receipt_key: bytes,
    ) -> None:
        self.server = ServerId(0)
        self.appended_bytes = 0
        self.read_bytes = 0
        self._store = store
        self._commits = commits
        self._workers = workers
        self._rights = rights
        self._links = links
        self._receipt_key = receipt_key
        self._waits = DurableWaits()
        self.replicas = Replicas(store, commits, workers)
        self._fetcher = Fetcher(self.replicas, workers, links)
        self._cleaner = Cleaner(self.replicas, workers)
        self._handlers: dict[FrameType, Callable[[Any, memoryview], Answer | Awaitable[Answer]]] = {
            FrameType.APPEND: self._append,
            FrameType.READ: self._read,
            FrameType.REPLICA_SEAL: self._seal,
            FrameType.REPLICA_STAT: self._stat,
            FrameType.REPLICA_DELETE: self._delete,
            FrameType.REPLICA_VERIFY: self._verify,
            FrameType.REPLICA_FETCH: self._fetch,
            FrameType.REPLICA_CLEAN: self._clean,
            FrameType.REPLICA_DIGEST: self._digest,
            FrameType.REPLICA_LIST: self._list,
            FrameType.EPOCHS: self._raise_floors,
        }
        check_declared(self._handlers, CHUNKSERVER_FRAMES)

    def handle(
        self, peer: Peer, kind: FrameType, message: Message, body: memoryview
    ) -> Answer | Awaitable[Answer]:
        """Handle one request."""
        return handler_for(self._handlers, self._rights, peer, kind, message)(message, body)

    # --- append -----------------------------------------------------------------------------------------

    def _append(self, message: Append, body: memoryview) -> Answer | Awaitable[Answer]:
        right = self._rights.append(message)
        prepared = self._store.prepare(right, message.offset, body, message.crcs)
        onward = forwarding.forward(self._links, message, body)
        try:
            chunk = self._store.commit(prepared)
        except BaseException:
            if onward is not None:
                onward.abandon()
            raise
        self.appended_bytes += len(body)
        if not message.sync:
            own = AppendReply(chunk.length)
        elif self._commits.durable_at_once(chunk, chunk.length):
            own = self._receipted(chunk, chunk.length)
        else:
            return self._finish_synced(chunk, chunk.length, onward)
        return (own, ()) if onward is None else self._finish(own, onward)

    async def _finish(self, own: AppendReply, onward: forwarding.Forward) -> Answer:
        return await onward.merged_into(own), ()

    async def _finish_synced(
        self, chunk: OpenChunk, length: int, onward: forwarding.Forward | None
    ) -> Answer:
        try:
            await self._commits.durable(chunk, length)
        except BaseException:
            if onward is not None:
                onward.abandon()
            raise
        own = self._receipted(chunk, length)
        return (own if onward is None else await onward.merged_into(own)), ()

    def _receipted(self, chunk: OpenChunk, length: int) -> AppendReply:
        header = chunk.header
        self._waits.reached(header.chunk, chunk.durable)
        return AppendReply(length, (self._receipt(header.chunk, header.epoch, chunk.durable),))

    def _receipt(self, chunk: ChunkId, epoch: Epoch, length: int) -> Receipt:
        return make_receipt(self._receipt_key, self.server, chunk, epoch, length)

    # --- read -------------------------------------------------------------------------------------------

    def _read(self, message: Read, _body: memoryview) -> Answer | Awaitable[Answer]:
        right = self._rights.read(message)
        view = self._store.view(message.chunk, right.space)
        span = plan_read(view, message.offset, message.length)
        if not span.size:
            return ReadReply(span.start, ()), ()
        try:
            data = self._store.disk.read_at_once(message.chunk, Part.DATA, span.start, span.size)
        except FileNotFoundError:
            data = memoryview(b"")
        except OSError as error:
            raise fault_of(error, message.chunk) from None
        if data is None:
            return self._read_slowly(message, right, view, span)
        return self._checked(message, right, view, span, without_unused(view, span, data))

    async def _read_slowly(self, message: Read, right: ChunkTicket, view: View, span: Span) -> Answer:
        data = await self._workers.run(self._store.read_raw, message.chunk, view, span)
        if bad_in_span(view, span, data):  # it may have been sealed shorter or deleted meanwhile
            view = self._store.view(message.chunk, right.space)
            span = plan_read(view, message.offset, message.length)
            data = await self._workers.run(self._store.read_raw, message.chunk, view, span)
        self._rights.read(message)  # the right may have ended meanwhile
        return self._checked(message, right, view, span, data)

    def _checked(self, message: Read, right: ChunkTicket, view: View, span: Span, data: memoryview) -> Answer:
        good = self._store.checked(message.chunk, view, span, data)
        if is_exact(message, right, view):
            reply, good = exact_reply(message, view, span, good)
            self.read_bytes += len(good)
            return reply, (good,)
        self.read_bytes += len(good)
        return ReadReply(span.start, crcs_of(view, span), unused_in(view, span)), (good,)

    # --- for the metaserver -----------------------------------------------------------------------------

    def _state(self, status: ReplicaStatus) -> ReplicaState:
        receipt = self._receipt(status.chunk, status.epoch, status.length) if status.epoch else None
        facts = status.chunk, status.state.value, status.epoch, status.length, receipt
        lacks_fence = self.replicas.store.fences.may_be_forgotten(status.chunk)
        return ReplicaState(*facts, held_length=status.held_length, lacks_fence=lacks_fence)

    async def _seal(self, message: ReplicaSeal, _body: memoryview) -> Answer:
        self._rights.control(message.ticket, message.chunk)
        return self._state(await self.replicas.seal(message.chunk, message.epoch, message.length)), ()

    async def _stat(self, message: ReplicaStat, _body: memoryview) -> Answer:
        self._rights.control(message.ticket, *message.chunks)
        if len(message.chunks) > STATS_MAX:
            raise ProtocolFault(Code.BAD_REQUEST, f"more than {STATS_MAX} chunks at once")
        awaited = message.awaited_length
        if awaited and message.chunks and self.replicas.status(message.chunks[0]).length < awaited:
            await self._waits.wait(message.chunks[0], awaited)
        states = []
        for chunk in message.chunks:
            state = self._state(self.replicas.status(chunk))
            found = self._store.find(chunk)
            if isinstance(found, SealedChunk) and found.table.unused:
                unused = unused_in(found.view(), Span(0, found.length)) if len(message.chunks) == 1 else ()
                state = msgspec.structs.replace(state, is_cleaned=True, unused=unused)
            if len(message.chunks) == 1:
                state = msgspec.structs.replace(state, bad=tuple(self._store.known_bad(chunk)))
            states.append(msgspec.structs.replace(state, verified_at_s=self.replicas.verified_at_s(chunk)))
            await asyncio.sleep(0)  # each may have to read a file, and other requests are waiting
        return ReplicaStates(tuple(states)), ()

    async def _delete(self, message: ReplicaDelete, _body: memoryview) -> Answer:
        self._rights.control(message.ticket, *message.chunks)
        for chunk in message.chunks:
            await self.replicas.delete(chunk)
        return Empty(), ()

    async def _verify(self, message: ReplicaVerify, _body: memoryview) -> Answer:
        self._rights.control(message.ticket, message.chunk)
        length, bad = await self.replicas.verify(message.chunk)
        return ReplicaVerified(length, tuple(bad)), ()

    async def _digest(self, message: ReplicaDigest, _body: memoryview) -> Answer:
        self._rights.control(message.ticket, message.chunk)
        return await self.replicas.digest(message), ()

    async def _list(self, message: ReplicaList, _body: memoryview) -> Answer:
        self._rights.control(message.ticket, ChunkId(0))  # a ticket for one chunk does not suffice
        if not 0 <= message.part < LIST_PARTS:
            raise ProtocolFault(Code.BAD_REQUEST, f"the chunks are listed in {LIST_PARTS} parts")
        chunks = await self._workers.run(self._store.disk.chunks_in, message.part)
        return ReplicaListed(tuple(chunks)), ()

    async def _clean(self, message: ReplicaClean, _body: memoryview) -> Answer:
        self._rights.control(message.ticket, message.chunk)
        await self._cleaner.clean(message.chunk, message.unused)
        return Empty(), ()

    def _raise_floors(self, message: Epochs, _body: memoryview) -> Answer:
        return raise_floors(self._rights, message)

    async def _fetch(self, message: ReplicaFetch, _body: memoryview) -> Answer:
        self._rights.control(message.ticket, message.chunk)
        if message.digest is not None:
            status = await self.replicas.restore_table(message.chunk, message.epoch, message.digest)
            return self._state(status), ()
        return self._state(await self._fetcher.fetch(message)), ()
