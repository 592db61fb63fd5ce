"""A *lane* uploads dirty bytes: it appends to one chunk at a time, with several appends in progress.

Appends must overlap to fill the network, but a chunkserver refuses an append that would leave a gap in the chunk. A
*parcel* is the bytes of one append (``packer``). A *chain* is an open chunk with its receipts (``openchunk``).

The workers of a lane take turns. The one whose turn it is waits for bytes to send, and prepares the chunk, the
connection and the ticket. Then, in one step without suspension, it takes a parcel, reserves its offsets in the chunk,
and starts the call. So appends are sent in the order of their offsets. ``ship_now`` does the same in the task that
waits for an fsync, which saves two scheduler turns.

After any failed append, the chain is broken. Example: Ann's laptop sends film.mp4 in three parcels, and a chunkserver
dies after the receipts for the first. The other two are unsent again and go to another chunk, while the old chunk is
sealed in the background. The lane never gives up. After repeated failures it tries every two seconds, and each waiting
caller decides how long it waits.

A connection shows its ticket in a HELLO request. An append does not wait for the answer to the HELLO before it. That
HELLO may be refused, for example because another member has left the space, which ends all older tickets. The server
has then not read the append. So the lane sends it once more with a new ticket, and keeps its chunk. Later appends wait
meanwhile, or they would leave a gap. The second try has the same bytes at the same offset, because the proposal of an
fsync may name that place already.
"""

from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from typing import NamedTuple

import structlog
import trio

from cloudverge_client.filedata.pace import Pace
from cloudverge_client.filedata.upload.chunksupply import ChunkYard
from cloudverge_client.filedata.upload.crashcopy import Keeper
from cloudverge_client.filedata.upload.dirtyfile import DirtyFile
from cloudverge_client.filedata.upload.lanespeed import SLOWEST_PARCEL_BYTES, LaneSpeed
from cloudverge_client.filedata.upload.openchunk import Chain, blames_server, landings
from cloudverge_client.filedata.upload.packer import NEVER, PARCEL_BYTES, LaneName, Packer, Parcel
from cloudverge_client.filedata.upload.reuse.reuser import Reuser
from cloudverge_client.servers.chunkservers import ChunkClients
from cloudverge_client.servers.chunktickets import TicketBook
from cloudverge_client.servers.connection import Connection
from cloudverge_client.tasks import Task
from cloudverge_client.waiting import RetryPolicy, Rounds
from cloudverge_protocol.checksum import Buffer
from cloudverge_protocol.errors import CloudVergeError, Code, Denied, NoRoom, Unavailable
from cloudverge_protocol.ids import ChunkId

log = structlog.get_logger(__name__)

SYNC_IDLE_S = 0.1  # a receipt is requested this long after the last append
PARCEL_TIME_S = 0.5  # a parcel is only as large as can be sent in this time
# Receipts are requested at least this often during a transfer, because waiting callers see progress only in them.
SYNC_EVERY_S = 2.0
RETRY = RetryPolicy(0.1, 2.0)
WORKERS = 4
REST_AFTER_S = 600.0  # after this idle time, a lane gives up its chunk and the space reserved for it
# The connection stays open this long after the last append, so that an occasional save need not connect again.
KEEP_OPEN_S = 300.0
KEEP_OPEN_EVERY_S = 40.0  # a server closes a connection a minute after the ticket in its HELLO has expired
PASSING = {Code.FENCED, Code.UNAUTHORIZED, Code.QUOTA}
FULL_PAUSE_S = 1.0
STALL_TRIES = 4  # consecutive failures, before the user is told

# Passes durable bytes to the disk cache. The arguments are the chunk, the offset, the bytes and ``Parcel.depth``.
Keep = Callable[[ChunkId, int, Sequence[Buffer], int | None], None]


class Prepared(NamedTuple):
    """An append that is ready to be sent. Without a parcel, it only requests receipts."""

    chain: Chain
    connection: Connection
    ticket: str
    parcel: Parcel | None
    offset: int
    sync: bool


class Lane:
    """Sends the appends of small files, or those of large ones.

    When bytes are durable, it calls ``settle(files)`` with their files, and ``keep`` with the bytes in the order of the
    chunk. After a failure, it calls ``trouble``. With a ``reuser``, it sends bytes only after the reuser has looked
    whether the servers have them already.
    """

    def __init__(
        self,
        name: LaneName,
        packer: Packer,
        yard: ChunkYard,
        clients: ChunkClients,
        tickets: TicketBook,
        keeper: Keeper,
        *,
        keep: Keep,
        settle: Callable[[Iterable[DirtyFile]], None],
        trouble: Callable[[], None],
        sync_bytes: int,
        pace: Pace,
        reuser: Reuser | None = None,
    ) -> None:
        self.name = name
        self.chain: Chain | None = None
        self.progress = 0  # grows with every byte that became durable
        self.refusals = 0  # counts the failures that a retry would meet again (see ``is_final``)
        self.last_error: CloudVergeError | None = None
        self.stall: CloudVergeError | None = None  # the last error after several failures in a row
        self._packer = packer
        self._yard = yard
        self._clients = clients
        self._tickets = tickets
        self._keeper = keeper
        self._keep = keep
        self._reuser = reuser
        self._settle = settle
        self._trouble = trouble
        self._sync_bytes = sync_bytes  # a receipt is requested at least after this many bytes
        self._wake = trio.Event()
        self._wakes_at = 0.0  # when the waiting worker wakes by itself; 0 if no worker waits
        self._sync_wanted = False
        self._turn = trio.Lock()
        self._streak = 0  # failures since the last progress
        self._pace = pace
        self._speed = LaneSpeed()
        self._last_append_at = 0.0

    @property
    def bytes_per_s(self) -> float:
        """The estimated bandwidth, within the user's limit."""
        return min(self._speed.bytes_per_s, self._pace.bytes_per_s)

    @property
    def is_speed_known(self) -> bool:
        """Whether ``bytes_per_s`` is more than a guess."""
        return self._speed.is_known or self._pace.is_limited

    def calm(self) -> None:
        """Forget earlier failures, because no bytes wait any more."""
        self._streak, self.stall = 0, None

    def wake(self, due: float = 0.0) -> None:
        """Wake the waiting worker, if it would otherwise sleep beyond the time ``due``."""
        if due < self._wakes_at:
            self._wake.set()

    def ask_sync(self) -> None:
        """A task waits for sent bytes: request receipts now."""
        self._sync_wanted = True
        self.wake()

    async def run(self) -> None:
        """Run the workers, for ever."""
        async with trio.open_nursery() as nursery:
            for _ in range(WORKERS):
                Task.LANE.start(nursery, self._work)
            Task.LANE.start(nursery, self._keep_open)

    async def _keep_open(self) -> None:
        """Keep the connection open for some minutes after the last append, by repeating HELLO. It never reconnects."""
        async for _ in Rounds(KEEP_OPEN_EVERY_S):
            chain = self.chain
            if chain is None or trio.current_time() > self._last_append_at + KEEP_OPEN_S:
                continue
            if not chain.parcels and self._clients.is_connected(chain.grant.places[0], chain.purpose):
                with suppress(CloudVergeError):  # the next append meets any such error, and handles it
                    await self._clients.for_appends(chain.grant, chain.purpose, ahead=True)

    def rest(self, now: float) -> None:
        """Give up the chunk after a long time without appends."""
        chain = self.chain
        if chain is not None and not chain.parcels and now > self._last_append_at + REST_AFTER_S:
            self.chain = None
            self._retire(chain)

    # --- workers ----------------------------------------------------------------------------------------

    async def _work(self) -> None:
        while True:
            await self._turn.acquire()
            try:
                await self._wait_for_work()
                if self._reuser is not None and not await self._examine(self._reuser):
                    continue
                await self._pace.turn()
                prepared = await self._prepare()
            except CloudVergeError as error:
                self._note(error, is_final(error))
                continue
            finally:
                self._turn.release()
            if prepared is not None:
                await self._ship(prepared)

    async def _examine(self, reuser: Reuser) -> bool:
        """Let the reuser skip the next bytes that the servers have already. Returns whether anything must be sent."""
        if not reuser.is_on or (found := self._packer.next_stream(trio.current_time())) is None:
            return True
        stream, is_due = found
        if reused_bytes := await reuser.examine(stream, is_due=is_due):
            self.progress += reused_bytes
            # The reused bytes can enter the journal only when the uploaded bytes before them have receipts.
            self._sync_wanted = True
            self._settle((stream,))
        if stream.examined_bytes(1):
            return True
        # Reused bytes reset the count of failures only here, where nothing is ready to be sent. They do not show that
        # appends work again.
        if reused_bytes:
            self._streak, self.stall = 0, None
        self._packer.examined(stream, trio.current_time())
        return trio.current_time() >= self._sync_due()

    async def ship_now(self) -> bool:
        """Send the next parcel from the caller's task, if the lane works normally. Returns whether it was sent."""
        chain = self.chain
        if chain is None or self._streak or chain.retired or chain.is_full_with() or self._pace.is_limited:
            return False
        if not self._clients.is_connected(chain.grant.places[0], chain.purpose):
            return False
        try:
            prepared = await self._prepare()
        except CloudVergeError as error:
            self._note(error, is_final(error))
            return False
        if prepared is None:
            return False
        await self._ship(prepared)
        return True

    async def _wait_for_work(self) -> None:
        if self._streak > 1:
            await RETRY.pause(self._streak)
        while True:
            now = trio.current_time()
            if self._packer.is_ready(self.name, now) or now >= self._sync_due():
                return
            self._wake = trio.Event()
            self._wakes_at = min(self._packer.next_due(), self._sync_due()) + 0.001
            with trio.move_on_at(self._wakes_at):
                await self._wake.wait()
            self._wakes_at = 0.0

    def _sync_due(self) -> float:
        if self.chain is None or not self.chain.unasked:
            return NEVER
        return 0.0 if self._sync_wanted else self._last_append_at + SYNC_IDLE_S

    async def _prepare(self) -> Prepared | None:
        """Prepare the chunk, connection and ticket. Then take a parcel and reserve its offsets in one step."""
        chain = await self._chain_with_room()
        if chain.lone_append is not None:
            await chain.lone_append.wait()
            return None
        # After a failure, the lane waits for the answer to HELLO, so that it sends no bytes in vain.
        connection = await self._connection(chain, ahead=not self._streak)
        if connection is None:
            return None
        try:
            ticket = await self._tickets.append(chain.grant.chunk)
        except Denied as error:
            if error.code != Code.FENCED:
                raise
            self._break(chain, error)  # the metaserver has sealed the chunk, for example to empty a server
            return None
        if self.chain is not chain or chain.retired or connection.closed or chain.lone_append is not None:
            return None  # the chunk or the connection was lost during the wait; the worker starts again
        return self._take(chain, connection, ticket)

    async def _connection(self, chain: Chain, *, ahead: bool) -> Connection | None:
        try:
            return await self._clients.for_appends(chain.grant, chain.purpose, ahead=ahead)
        except CloudVergeError as error:
            if blames_server(error):
                chain.failed_server = chain.grant.places[0].server
            self._break(chain, error)
            return None

    async def _chain_with_room(self) -> Chain:
        chain = self.chain
        if chain is not None and (chain.retired or chain.is_full_with()):
            self.chain = None
            self._retire(chain)
        if self.chain is None:
            self.chain = await self._yard.open(self.name)
            if self.name is LaneName.BULK:
                self._yard.want()
        return self.chain

    def _retire(self, chain: Chain) -> None:
        if not chain.retired:  # the lanes can share a chunk, so the other lane may have retired it
            self._yard.retire(chain)

    def _take(self, chain: Chain, connection: Connection, ticket: str) -> Prepared | None:
        now = trio.current_time()
        limit = max(SLOWEST_PARCEL_BYTES, int(self.bytes_per_s * PARCEL_TIME_S))
        limit = int(min(limit, self._pace.bytes_per_s * PARCEL_TIME_S))
        if self._reuser is not None and self._reuser.is_on and (found := self._packer.next_stream(now)):
            limit = found[0].examined_bytes(min(limit, PARCEL_BYTES))
        parcel = self._packer.fill(self.name, min(limit, chain.room), now)
        if parcel is not None and not self._keeper.load(parcel):
            self._trouble()
            parcel = parcel if parcel.items else None
        if parcel is None and not chain.unasked:
            return None
        sync = parcel is None or self._wants_sync(chain, parcel, now)
        if sync:
            self._sync_wanted = False
        self._last_append_at = now
        self._pace.spend(0 if parcel is None else parcel.length)
        offset = chain.begin(parcel, sync)
        # The small lane asks for its next chunk only when this one is half full, because it seldom fills a chunk.
        if offset < chain.grant.limit // 2 <= chain.end:
            self._yard.want()
        if connection.is_greeting:
            chain.lone_append = trio.Event()
        return Prepared(chain, connection, ticket, parcel, offset, sync)

    def _wants_sync(self, chain: Chain, parcel: Parcel, now: float) -> bool:
        if self._sync_wanted or parcel.hurried or chain.is_full_with(parcel.length):
            return True
        if chain.unasked + parcel.length >= min(self._sync_bytes, self.bytes_per_s * SYNC_EVERY_S):
            return True
        return self.name is LaneName.SMALL and not self._packer.is_ready(self.name, now)

    async def _ship(self, prepared: Prepared) -> None:
        chain, connection, ticket, parcel, offset, sync = prepared
        sent_at, body = trio.current_time(), [] if parcel is None else parcel.body
        try:
            if chain.lone_append is None:
                await chain.append(connection, ticket, offset, body, sync)
            else:
                await self._append_behind_hello(prepared, body, chain.lone_append)
        except CloudVergeError as error:
            self._break(chain, error)
            return
        except BaseException:  # cancelled: the result is unknown
            self._break(chain, Unavailable(Code.TIMEOUT, "an append was cancelled"))
            raise
        if parcel is not None:
            self._speed.answered(parcel.length, sent_at, trio.current_time())
        self._arrive(chain)

    async def _append_behind_hello(
        self, prepared: Prepared, body: Sequence[Buffer], done: trio.Event
    ) -> None:
        chain, connection, ticket, _, offset, sync = prepared
        try:
            await chain.append(connection, ticket, offset, body, sync)
        except CloudVergeError as error:
            # Recognise a refused HELLO by the state of the connection, not by the error code: a server that closes with
            # unread bytes resets the connection, and its refusal can get lost.
            if not (connection.closed and connection.is_greeting) or error.code == Code.TIMEOUT:
                raise
            chain.failed_server = 0
            self._tickets.expire()
            ticket = await self._tickets.append(chain.grant.chunk)
            again = await self._connection(chain, ahead=False)
            if again is None or chain.broken is not None:
                raise
            await chain.append(again, ticket, offset, body, sync)
        finally:
            chain.lone_append = None
            done.set()

    def _arrive(self, chain: Chain) -> None:
        if chain.broken is not None:
            return
        files: dict[DirtyFile, None] = {}
        arrived = chain.arrived()
        for parcel in arrived:
            for file, places in landings(parcel):
                file.land(parcel.flight, chain.grant.chunk, places)
                files[file] = None
            self.progress += parcel.length
        if files:
            self._streak, self.stall = 0, None
            self._settle(files)
        for parcel in arrived:
            self._keep(chain.grant.chunk, parcel.end - parcel.length, parcel.body, parcel.depth)
            parcel.body = []
        if chain.retired and not chain.parcels:
            self._yard.poke()

    # --- failure ----------------------------------------------------------------------------------------

    def _break(self, chain: Chain, error: CloudVergeError) -> None:
        if chain.broken is not None:
            return
        log.info("append failed", lane=self.name, chunk=chain.grant.chunk, error=str(error))
        if chain.failed_server:
            self._yard.blame(chain.failed_server)  # type: ignore[arg-type]
        if error.code == Code.UNAUTHORIZED:
            self._tickets.expire()
            self._clients.distrust(chain.grant.places[0].server)
        # The parcels may have been too large for a slow network.
        if error.code in (Code.TIMEOUT, Code.UNREACHABLE):
            self._speed.timed_out()
        if self.chain is chain:
            self.chain = None
        self.ground(chain, error)
        self._yard.retire(chain)
        # This error shows only that one chunkserver is full. With a retry time, writers wait instead of failing, while
        # the next allocation shows whether other servers have free space.
        if isinstance(error, NoRoom):
            error.retry_after_s = FULL_PAUSE_S
        self._note(error, is_refusal=False)

    def ground(self, chain: Chain, error: CloudVergeError) -> None:
        """Break the chain. Its bytes that are not durable are unsent again."""
        for parcel in chain.abandon(error):
            parcel.body = []
            for file, taken in parcel.items:
                file.ground(parcel.flight, [(start, end) for start, end, _ in taken])
                self._packer.retry(file)

    def _note(self, error: CloudVergeError, is_refusal: bool) -> None:
        self.refusals += is_refusal
        self._streak += 1
        self.last_error = error
        self.stall = error if self._streak >= STALL_TRIES else None
        if self._streak == STALL_TRIES:
            log.warning("uploads do not succeed", lane=self.name, reason=error.message)
        self._trouble()
        self.wake()


def is_final(error: CloudVergeError) -> bool:
    """Whether waiting callers should fail at once, because a retry would soon meet the same error.

    That is not so for a lost session, an expired ticket, a full quota, or servers that are freeing space.
    """
    return isinstance(error, NoRoom | Denied) and error.code not in PASSING and not error.retry_after_s
