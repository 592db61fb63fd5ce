"""Allocates chunks in advance, and seals them after use.

A mount uploads in two *lanes*, for small and for large files, and each appends to its own open chunk (a ``Chain``). A
lane that will soon need its next chunk asks for a *spare chunk*, so that it does not wait for the allocation. After a
failed append, the server is avoided for a while. A *retired* chunk (full, broken or never used) is sealed in the
background with its receipts, however long that takes.

After the session was opened again, all chunks of the old incarnation are forgotten. This mount never appends to them
or seals them: closing the old incarnation does that.
"""

import structlog
import trio

from cloudverge_client.filedata.upload.openchunk import Chain
from cloudverge_client.servers.chunktickets import TicketBook
from cloudverge_client.servers.metaserver import MetaClient
from cloudverge_client.servers.sessioninfo import Rights
from cloudverge_client.waiting import RetryPolicy, Rounds
from cloudverge_protocol.errors import CloudVergeError, Code, Denied, NoRoom, Unavailable
from cloudverge_protocol.ids import ChunkId, ServerId
from cloudverge_protocol.messages import ChunkAllocate, ChunkGrant, ChunkSeal, ChunkSealed

log = structlog.get_logger(__name__)

AVOID_S = 30.0
SEAL_RETRY = RetryPolicy(0.2, 5.0)
SPARE_RETRY = RetryPolicy(1.0)
RECHECK_EVERY_S = 6.0
GIVE_UP = {Code.FENCED, Code.NO_CHUNK, Code.NOT_YOURS, Code.SEALED}


class ChunkYard:
    """The supply of chunks. ``chains`` has the chunks that later Writes may name, until the uploader removes them."""

    def __init__(self, meta: MetaClient, rights: Rights, tickets: TicketBook) -> None:
        self.chains: dict[ChunkId, Chain] = {}
        self._meta = meta
        self._rights = rights
        self._tickets = tickets
        self._spares: list[ChunkGrant] = []
        self._avoid: dict[ServerId, float] = {}
        # Sealed chunks of which no reachable replica has all durable bytes.
        self.incomplete: dict[ChunkId, Chain] = {}
        self._allocating = trio.Lock()
        self._is_wanted = False
        self._wanted = trio.Event()
        self._to_seal = trio.Event()

    # --- allocation -------------------------------------------------------------------------------------

    async def open(self, purpose: str) -> Chain:
        """Open a new chunk for appends. If the servers have no free space for one, share the chunk of the other lane.

        Raises NoRoom, Denied or Unavailable.
        """
        try:
            grant = await self._take()
        except NoRoom:
            for chain in self.chains.values():
                if not chain.retired and not chain.is_full_with():
                    return chain
            raise
        chain = self.chains[grant.chunk] = Chain(grant, purpose)
        return chain

    async def _take(self) -> ChunkGrant:
        grant = self._pop_spare()
        if grant is None:
            async with self._allocating:
                grant = self._pop_spare() or await self._allocate()
        self._is_wanted = False  # the caller has its chunk now, so ``keep_spares`` need not allocate another
        return grant

    def want(self) -> None:
        """Allocate a spare chunk in the background if there is none."""
        if not self._spares:
            self._is_wanted = True
            self._wanted.set()

    def blame(self, server: ServerId) -> None:
        """Avoid this server for a while, after a failed append."""
        self._avoid[server] = trio.current_time() + AVOID_S

    def _avoided(self) -> tuple[ServerId, ...]:
        now = trio.current_time()
        self._avoid = {server: until for server, until in self._avoid.items() if until > now}
        return tuple(self._avoid)

    def _pop_spare(self) -> ChunkGrant | None:
        avoided = set(self._avoided())
        while self._spares:
            grant = self._spares.pop(0)
            if not avoided.intersection(place.server for place in grant.places):
                return grant
            self.retire(Chain(grant))
        return None

    async def _allocate(self) -> ChunkGrant:
        avoid = self._avoided()
        try:
            return await self._ask(avoid)
        except NoRoom, Unavailable:
            if not avoid:
                raise
        return await self._ask(())  # a server that has just failed is better than none

    async def _ask(self, avoid: tuple[ServerId, ...]) -> ChunkGrant:
        rights, asked_at = self._rights, trio.current_time()
        incarnation = rights.incarnation
        request = ChunkAllocate(rights.session, incarnation, rights.lease_epoch, 1, avoid)
        reply = await self._meta.allocate(request)
        if incarnation != rights.incarnation:
            raise Unavailable(Code.UNAVAILABLE, "the session was opened again meanwhile")
        if not reply.grants:
            raise NoRoom(Code.NO_SPACE, "no chunkserver has free space for another chunk")
        grant = reply.grants[0]
        self._tickets.hold(grant, asked_at)
        return grant

    async def keep_spares(self) -> None:
        """Allocate a spare chunk whenever one is wanted, for ever."""
        while True:
            await self._wanted.wait()
            self._wanted = trio.Event()
            try:
                async with self._allocating:
                    if self._is_wanted and not self._spares:
                        self._spares.append(await self._allocate())
            except CloudVergeError as error:
                log.info("no spare chunk", error=str(error))
                await SPARE_RETRY.pause()

    # --- retired chunks ---------------------------------------------------------------------------------

    def retire(self, chain: Chain) -> None:
        """End the appends to this chunk, and seal it in the background."""
        chain.retired = True
        self.chains[chain.grant.chunk] = chain
        self._to_seal.set()

    async def seal_next(self) -> ChunkId:
        """Wait for a retired chunk, and seal it, with retries after failures. Returns its id."""
        failures = 0
        while True:
            ripe = next((chain for chain in self.chains.values() if _is_ripe(chain)), None)
            if ripe is None:
                failures = 0
                await self._to_seal.wait()
                self._to_seal = trio.Event()
            elif await self._seal(ripe):
                return ripe.grant.chunk
            else:
                failures += 1
                await SEAL_RETRY.pause(failures)

    def poke(self) -> None:
        """Check again which retired chunks can be sealed."""
        self._to_seal.set()

    async def _seal(self, chain: Chain) -> bool:
        chunk = chain.grant.chunk
        try:
            sealed = await self._ask_seal(chain)
        except CloudVergeError as error:
            log.info("chunk not sealed yet", chunk=chunk, error=str(error))
            if chunk not in self.chains:
                return True
            if isinstance(error, Denied) or error.code in GIVE_UP:
                self._close(chain)
                return True
            return False
        if sealed.damaged or sealed.length < chain.durable:
            log.warning("sealed chunk is short of its durable length", chunk=chunk, length=sealed.length)
            self.incomplete[chunk] = chain
        self._close(chain)
        return True

    async def _ask_seal(self, chain: Chain) -> ChunkSealed:
        rights = self._rights
        return await self._meta.seal(
            ChunkSeal(
                rights.session, rights.incarnation, rights.lease_epoch, chain.grant.chunk, chain.receipts
            )
        )

    async def recheck(self) -> None:
        """Ask the metaserver again about the ``incomplete`` chunks, for ever: a replica with all bytes may return."""
        async for _ in Rounds(RECHECK_EVERY_S):
            for chunk, chain in list(self.incomplete.items()):
                try:
                    is_over = not (await self._ask_seal(chain)).damaged
                except CloudVergeError as error:
                    is_over = error.code in GIVE_UP  # no file uses the chunk any more
                if is_over:
                    self.incomplete.pop(chunk, None)

    def _close(self, chain: Chain) -> None:
        chain.sealed = True
        self._tickets.let_go(chain.grant.chunk)

    def rest(self) -> None:
        """Give up the spare chunk, and the space reserved for it on the servers."""
        while self._spares:
            self.retire(Chain(self._spares.pop()))

    def reset(self) -> list[Chain]:
        """Forget all chunks of the old incarnation, and return them."""
        chains = list(self.chains.values())
        self._spares.clear()
        self.chains.clear()
        self.incomplete.clear()
        return chains


def _is_ripe(chain: Chain) -> bool:
    """Whether a chunk can be sealed, because no append is in progress."""
    return chain.retired and not chain.sealed and (chain.broken is not None or not chain.parcels)
