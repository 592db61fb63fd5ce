"""Reads a range of a chunk from the fastest good replica.

The replica with the lowest expected delay is asked first. If it fails, returns bad bytes or lacks the chunk, the next
one is asked. If it is late, a second replica is asked at the same time (a *hedged* request). Bad and missing replicas
are shown in ``cv status``, and reported to the metaserver, which verifies them itself.

Invariant: all returned bytes match their CRCs, block by block, verified here. If all replicas are bad, the error is
DAMAGED. If some servers could not be reached, their error is raised, after retries for ``PATIENCE_S``. While the
metaserver is away, the chunkservers are still asked, but only briefly.

If a request for several blocks fails and one replica had damage, the error is DAMAGED at once, so that the caller asks
for the blocks one by one. Example: server 1 has lost block 3 of film.mp4, and server 2 block 5. Neither can answer a
request for blocks 0 to 7, but each block can be read from one of them.
"""

from collections.abc import Callable, Sequence

import structlog
import trio

from cloudverge_client.filedata.download.linespeed import LineSpeed
from cloudverge_client.filedata.download.localchunks import LocalChunks
from cloudverge_client.filedata.download.memorycache import Run
from cloudverge_client.filedata.download.rangetickets import Right
from cloudverge_client.filedata.pace import Pace
from cloudverge_client.servers.chunkservers import ChunkClients, Locations
from cloudverge_client.servers.chunktickets import TicketBook
from cloudverge_client.servers.contact import Contact
from cloudverge_client.waiting import RetryPolicy, Rounds
from cloudverge_protocol.checksum import pieces_match
from cloudverge_protocol.errors import ChunkFault, CloudVergeError, Code, Denied, Unavailable
from cloudverge_protocol.ids import BLOCK_BYTES, ChunkId, ServerId
from cloudverge_protocol.messages import FrameType, Place, Read, ReadReply

log = structlog.get_logger(__name__)

READ_TIMEOUT_S = 4.0  # a request to one replica fails after this time without progress
PATIENCE_S = 10.0  # short, because a program's read may already have waited for read-ahead
CONGESTED_TRIES = 3  # a congested network gets this many tries, even beyond ``PATIENCE_S``
RETRY = RetryPolicy(0.1, 1.0)
LOCATING = RETRY.within(PATIENCE_S)
HEDGE_AT_LEAST_S = 0.04
HEDGE_FACTOR = 4.0
LOOK_EVERY_S = 0.02
HEDGES_PER_READ = 0.1  # few reads are hedged, so that overloaded servers do not get twice the work
HEDGES_AT_ONCE = 4.0
LOOK_FOR_S = 1.0  # ``hedge`` keeps polling this long after the last request, and then sleeps
LISTING_WITHIN_S = 2.0
LATENCY_BYTES = 256 * 1024  # the usual size of a read; longer reads may take proportionally longer
AHEAD = "ahead"  # the ``purpose`` of read-ahead, which is tried only once
IN_USE = "in use"  # the ``purpose`` of reads that skip a replica if it has freed the last needed byte
OF_A_BLOCK = {Code.DAMAGED, Code.BAD_CHECKSUM}
OF_THE_REPLICA = {*OF_A_BLOCK, Code.NO_CHUNK}

DamageNote = Callable[[ChunkId, ServerId, str], None]


class _Attempt:
    """A request to one replica, together with the hedged request to a second one, if there is any."""

    __slots__ = (
        "chunk", "end", "failed", "hedge_at", "hedged", "need", "purpose", "rest", "result", "scope", "start", "ticket",
    )  # fmt: skip

    def __init__(
        self, chunk: ChunkId, start: int, end: int, need: int, purpose: str, ticket: str = ""
    ) -> None:
        self.ticket = ticket  # a range ticket, or "" to use the chunk ticket for all reads on the server
        self.chunk = chunk
        self.start = start
        self.end = end
        self.need = need
        self.purpose = purpose
        self.rest: Sequence[Place] = ()
        self.hedge_at = 0.0
        self.hedged: trio.Event | None = None
        self.result: Run | None = None
        self.failed: CloudVergeError | None = None  # the error of the hedged request
        self.scope = trio.CancelScope()


class Sources:
    """Reads ranges of chunks from their replicas. It calls ``damage`` for every bad replica."""

    def __init__(
        self,
        locations: Locations,
        clients: ChunkClients,
        tickets: TicketBook,
        damage: DamageNote,
        contact: Contact,
        pace: Pace,
        local: LocalChunks,
    ) -> None:
        self._local = local
        self.speed = LineSpeed(pace)
        self._pace = pace
        self._contact = contact
        self._locations = locations
        self._clients = clients
        self._tickets = tickets
        self._damage = damage
        self._under_way: set[_Attempt] = set()
        self._hedges_left = HEDGES_AT_ONCE
        self._looking_until = 0.0
        self._look = trio.Event()

    async def read(self, chunk: ChunkId, start: int, end: int, need: int, purpose: str) -> Run:
        """Read [start, end) of ``chunk``, or to the chunk's end, but at least up to ``need``.

        The result may be extended to whole blocks.
        """
        with self._contact.limited():
            await self._pace.turn(end - start, stream=chunk)
            return await self._read(chunk, start, end, need, purpose)
        raise self._contact.error()

    async def _read(self, chunk: ChunkId, start: int, end: int, need: int, purpose: str) -> Run:
        deadline = trio.current_time() + PATIENCE_S
        # Whether to wait for a metaserver that is restarting.
        may_wait = purpose != AHEAD and not self._contact.is_away
        places = await (LOCATING.call(self._locations.of, chunk) if may_wait else self._locations.of(chunk))
        if self._local.is_in_use() and (local := await self._read_local(places, chunk, start, end, need)):
            return local
        failures = 0
        while True:
            run, errors = await self._try_each(places, chunk, start, end, need, purpose)
            if run is not None:
                return run
            if purpose != AHEAD and (fault := _of_some_block(errors, start, end)):
                raise fault
            if moved := [error for error in errors if error.code == Code.MOVED]:
                raise moved[0]  # the file has probably changed, so the caller must get its extents again
            failures += 1
            now = trio.current_time()
            is_excused = failures < CONGESTED_TRIES and now < self._clients.congestion.until
            if (now + RETRY.pause_s(failures) > deadline and not is_excused) or purpose == AHEAD:
                raise _worst(errors)
            bad = all(error.code in OF_THE_REPLICA for error in errors)
            if bad and failures > 1:
                raise _worst(errors)  # all replicas are still bad after a new lookup of their places
            await RETRY.pause(failures)
            places = await self._places_again(chunk, places)

    async def local_part(self, chunk: ChunkId, start: int, end: int) -> memoryview | None:
        """Read these bytes from a chunk file on this machine. None if that fails, or the replicas are not known yet."""
        if not self._local.is_in_use():
            return None
        run = await self._local.read(self._locations.known(chunk), chunk, start, end, end)
        return None if run is None else run.data

    async def _read_local(
        self, places: Sequence[Place], chunk: ChunkId, start: int, end: int, need: int
    ) -> Run | None:
        run = None
        self.speed.asked(trio.current_time())
        try:
            run = await self._local.read(places, chunk, start, end, need)
        finally:
            self.speed.ended(len(run.data) if run else 0, trio.current_time())
        return run

    async def read_exactly(self, chunk: ChunkId, start: int, end: int, purpose: str, right: Right) -> Run:
        """The bytes [start, end) of ``chunk``, by a range ticket that covers them."""
        run: Run | None = None
        errors: list[CloudVergeError] = [self._contact.error()]
        with self._contact.limited():
            await self._pace.turn(end - start, stream=chunk)
            run, errors = await self._try_each(right.places, chunk, start, end, end, purpose, right.ticket)
        if run is None:
            refusal = next((error for error in errors if error.code == Code.UNAUTHORIZED), None)
            raise refusal or _of_some_block(errors, start, end) or _worst(errors)
        return run

    async def _places_again(self, chunk: ChunkId, before: tuple[Place, ...]) -> tuple[Place, ...]:
        try:
            return await self._locations.ask(chunk)
        except Unavailable:
            return before

    async def _try_each(
        self,
        places: Sequence[Place],
        chunk: ChunkId,
        start: int,
        end: int,
        need: int,
        purpose: str,
        ticket: str = "",
    ) -> tuple[Run | None, list[CloudVergeError]]:
        now = trio.current_time()
        errors: list[CloudVergeError] = []
        ordered = sorted(places, key=lambda place: self._clients.standing(place.server).cost(now))
        while ordered:
            attempt = _Attempt(chunk, start, end, need, purpose, ticket)
            place = ordered.pop(0)
            attempt.rest = ordered
            try:
                return await self._hedged(attempt, place), errors
            except CloudVergeError as error:
                errors.append(error)
            if attempt.failed is not None:
                errors.append(attempt.failed)
                ordered.pop(0)
        return None, errors or [Unavailable(Code.UNREACHABLE, f"chunk {chunk} has no replica")]

    async def _hedged(self, attempt: _Attempt, place: Place) -> Run:
        """Ask ``place``. If it is late, ``hedge`` may ask another replica, too, and the first good answer counts."""
        now = trio.current_time()
        standing, shares = self._clients.standing(place.server), _shares(attempt.end - attempt.start)
        late = max(HEDGE_AT_LEAST_S, HEDGE_FACTOR * standing.expected_s(now) * shares)
        attempt.hedge_at = now + late
        if attempt.rest:
            self._hedges_left = min(HEDGES_AT_ONCE, self._hedges_left + HEDGES_PER_READ)
            self._under_way.add(attempt)
            self._looking_until = now + LOOK_FOR_S
            if not self._look.is_set():
                self._look.set()
        try:
            with attempt.scope:
                return await self._ask(attempt, place)
        except CloudVergeError:
            if attempt.hedged is not None:
                await attempt.hedged.wait()
            if attempt.result is None:
                raise
        finally:
            self._under_way.discard(attempt)
        if attempt.result is None:
            raise Unavailable(Code.TIMEOUT, f"chunk {attempt.chunk}: no replica answered")
        overtaken_at = trio.current_time()
        standing.answered((overtaken_at - now) / shares, overtaken_at)
        return attempt.result

    async def hedge(self, nursery: trio.Nursery) -> None:
        """Start a hedged request for each request that is late, for ever."""
        async for _ in Rounds(LOOK_EVERY_S):
            if trio.current_time() > self._looking_until and not self._under_way:
                self._look = trio.Event()
                await self._look.wait()
            now = trio.current_time()
            for attempt in [a for a in self._under_way if a.hedged is None and now > a.hedge_at]:
                if self._hedges_left < 1.0:
                    break
                self._hedges_left -= 1.0
                attempt.hedged = trio.Event()
                nursery.start_soon(self._overtake, attempt, attempt.hedged)

    async def _overtake(self, attempt: _Attempt, done: trio.Event) -> None:
        try:
            run = await self._ask(attempt, attempt.rest[0])
            if attempt.result is None:
                attempt.result = run
                attempt.scope.cancel()
        except CloudVergeError as error:
            attempt.failed = error
        except Exception as error:
            log.error("a hedged read failed", chunk=attempt.chunk, exc_info=error)
        finally:
            done.set()

    # --- one request ------------------------------------------------------------------------------------

    async def _ask(self, attempt: _Attempt, place: Place) -> Run:
        standing, started = self._clients.standing(place.server), trio.current_time()
        standing.in_flight += 1
        try:
            run = await self._ask_twice(attempt, place)
        except CloudVergeError as error:
            if isinstance(error, Unavailable):
                standing.failed_at = trio.current_time()
            if (
                error.code in OF_THE_REPLICA
                and not attempt.ticket
                and attempt.need > attempt.start
                and (error.code != Code.NO_CHUNK or await self._is_listed(attempt.chunk, place))
            ):
                self._blame(attempt, place, error)
            raise
        finally:
            standing.in_flight -= 1
        now = trio.current_time()
        standing.answered((now - started) / _shares(len(run.data)), now)
        return run

    async def _is_listed(self, chunk: ChunkId, place: Place) -> bool:
        """Whether the metaserver still lists this replica. If not, it is no damage that the server lacks the chunk."""
        with trio.move_on_after(LISTING_WITHIN_S):
            try:
                places = await self._locations.ask(chunk)
            except CloudVergeError:
                return False
            return any(each.server == place.server for each in places)
        return False

    async def _ask_twice(self, attempt: _Attempt, place: Place) -> Run:
        """Ask one replica, and once more with a new ticket if it refuses the first ticket."""
        try:
            return await self._ask_once(attempt, place)
        except Denied as error:
            if error.code != Code.UNAUTHORIZED:
                raise
            self._tickets.expire()
            self._clients.distrust(place.server)
            if attempt.ticket:
                raise  # a range ticket came from the caller, who must get the new one
        return await self._ask_once(attempt, place)

    async def _ask_once(self, attempt: _Attempt, place: Place) -> Run:
        connection = await self._clients.connection(place, attempt.purpose, reads=True)
        ticket = attempt.ticket or await self._tickets.read(place.server)
        is_exact = bool(attempt.start % BLOCK_BYTES or attempt.end % BLOCK_BYTES)
        request = Read(ticket, attempt.chunk, attempt.start, attempt.end - attempt.start, is_exact)
        body, asked_at = memoryview(b""), trio.current_time()
        self.speed.asked(asked_at)
        try:
            reply, body = await connection.call(FrameType.READ, request, timeout_s=READ_TIMEOUT_S)
        finally:
            now = trio.current_time()
            self.speed.ended(len(body), now)
        self.speed.fastest_call_s = connection.fastest_s
        if len(body) <= LATENCY_BYTES:
            self.speed.round_trips_s.append(now - asked_at)
        assert isinstance(reply, ReadReply)
        if attempt.ticket:
            return exact(attempt.chunk, attempt.start, attempt.end, reply, body)
        if attempt.purpose == IN_USE and not reply.has_all(attempt.need - 1, attempt.need):
            raise ChunkFault(
                Code.MOVED, f"chunk {attempt.chunk} has an old version of the file, which was removed"
            )
        return verified(attempt.chunk, attempt.start, attempt.need, reply, body)

    def _blame(self, attempt: _Attempt, place: Place, error: CloudVergeError) -> None:
        log.warning(
            "a replica gave no good bytes, reading from another",
            chunk=attempt.chunk,
            server=place.server,
            offset=attempt.start,
            reason=str(error),
        )
        self._damage(attempt.chunk, place.server, error.message)


def verified(chunk: ChunkId, start: int, need: int, reply: ReadReply, body: memoryview) -> Run:
    """Check that a reply matches its CRCs and covers [start, need), and return its bytes. Raises ChunkFault if not."""
    if reply.start > start or (reply.start % BLOCK_BYTES and (reply.start != start or reply.unused)):
        raise ChunkFault(
            Code.BAD_CHECKSUM, f"chunk {chunk}: a range starting at {reply.start} came for {start}"
        )
    if not pieces_match(body, reply.start, list(reply.crcs)):
        raise ChunkFault(Code.BAD_CHECKSUM, f"chunk {chunk}: bytes from {reply.start} fail their checksum")
    if reply.start + len(body) < need:
        end = reply.start + len(body)
        raise ChunkFault(Code.DAMAGED, f"chunk {chunk}: a replica ends at {end}, bytes up to {need} exist")
    return Run(chunk, reply.start, body, reply)


def exact(chunk: ChunkId, start: int, end: int, reply: ReadReply, body: memoryview) -> Run:
    """The bytes in a reply to a range ticket, if they are those asked for and match their CRCs."""
    if reply.start != start or len(body) != end - start or not pieces_match(body, start, list(reply.crcs)):
        raise ChunkFault(Code.BAD_CHECKSUM, f"chunk {chunk}: bytes from {start} fail their checksum")
    return Run(chunk, start, body)


def _shares(length: int) -> float:
    """How many reads of usual size one of ``length`` bytes counts for."""
    return max(1.0, length / LATENCY_BYTES)


def _of_some_block(errors: Sequence[CloudVergeError], start: int, end: int) -> CloudVergeError | None:
    """A DAMAGED error, if a request for several blocks has met damage in some replica. Otherwise None.

    The caller then asks for single blocks, which may succeed without waiting for absent servers.
    """
    damage = [error for error in errors if error.code in OF_A_BLOCK]
    return _worst(damage) if damage and start // BLOCK_BYTES != (end - 1) // BLOCK_BYTES else None


def _worst(errors: Sequence[CloudVergeError]) -> CloudVergeError:
    """Choose the error to raise. An unavailable server comes first, as it may return, then damage, then the rest."""
    for error in errors:
        if isinstance(error, Unavailable):
            return error
    for error in errors:
        if error.code in OF_A_BLOCK:
            return ChunkFault(Code.DAMAGED, f"no replica has good bytes: {error.message}")
    return errors[0]
