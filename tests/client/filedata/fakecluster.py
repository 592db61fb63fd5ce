"""Fake servers on real sockets in the trio loop of the test, which can choose each fault exactly."""

import itertools

import trio

from cloudverge_protocol import codec, receipts
from cloudverge_protocol import messages as m
from cloudverge_protocol.checksum import piece_crcs, pieces_match
from cloudverge_protocol.errors import CloudVergeError, Code, make_error
from cloudverge_protocol.extents import clip
from cloudverge_protocol.frames import FrameReader
from cloudverge_protocol.ids import BLOCK_BYTES, PROTOCOL_VERSION
from cloudverge_protocol.messages import FrameType

KEY = b"k" * 32


class FrameServer:
    """Serves frames on a socket. Requests are handled in order of arrival, and each reply is sent by its own task."""

    def __init__(self, name):
        self.name = name
        self.port = 0
        self.served = []  # (kind, message)
        self.refused_tokens = set()  # tokens that a HELLO is refused for
        self.delay_s = 0.0
        self._listener = None
        self._scope = None
        self._nursery = None

    async def start(self, nursery):
        listeners = await trio.open_tcp_listeners(self.port, host="127.0.0.1")
        self.port = listeners[0].socket.getsockname()[1]
        self._nursery = nursery
        self._scope = trio.CancelScope()
        nursery.start_soon(self._serve, listeners)

    async def _serve(self, listeners):
        with self._scope:
            try:
                async with trio.open_nursery() as nursery:
                    for listener in listeners:
                        nursery.start_soon(self._accept, listener, nursery)
            finally:
                for listener in listeners:
                    listener.socket.close()

    async def _accept(self, listener, nursery):
        while True:
            nursery.start_soon(self._converse, await listener.accept())

    async def stop(self):
        self._scope.cancel()
        await trio.sleep(0.01)

    async def _converse(self, stream):
        reader = FrameReader()
        lock = trio.Lock()
        async with stream, trio.open_nursery() as nursery:
            try:
                while data := await stream.receive_some(1 << 20):
                    for frame in reader.feed(data):
                        kind, message = codec.decode_request(frame)
                        self.served.append((kind, message))
                        answer = self._try(kind, message, frame.body)
                        nursery.start_soon(self._answer, stream, lock, frame, answer)
            except trio.BrokenResourceError, trio.ClosedResourceError:
                pass
            nursery.cancel_scope.cancel()

    def _try(self, kind, message, body):
        try:
            if kind is FrameType.HELLO:
                if message.token in self.refused_tokens:
                    raise make_error(Code.UNAUTHORIZED, "this is no valid ticket")
                return m.HelloReply(PROTOCOL_VERSION, "c", "h", self.name, 0), b""
            return self.handle(kind, message, body)
        except CloudVergeError as error:
            return m.ErrorReply(int(error.code), error.message), b""

    async def _answer(self, stream, lock, frame, answer):
        if self.delay_s and frame.type != FrameType.HELLO:
            await trio.sleep(self.delay_s)
        message, body = answer
        if isinstance(message, m.ErrorReply):
            head = codec.encode_error(frame.type, frame.request_id, message)
        else:
            head = codec.encode_reply(frame.type, frame.request_id, message, len(body))
        async with lock:
            try:
                await stream.send_all(head + bytes(body))
            except trio.BrokenResourceError, trio.ClosedResourceError:
                pass


class FakeChunkserver(FrameServer):
    def __init__(self, server, cluster):
        super().__init__(f"chunkserver:{server}")
        self.server = server
        self.cluster = cluster
        self.chunks, self.durable = {}, {}
        self.refuse = None  # the error code of every append, if set
        self.fail_reads = []  # errors for the next reads with range tickets
        self.damaged = set()  # chunks that are read with a flipped byte
        self.bad_bytes = set()  # (chunk, offset) of bytes that are read flipped
        self.unused = {}  # ranges by chunk that were cleaned
        self.room = 1 << 40

    def handle(self, kind, message, body):
        if kind is FrameType.APPEND:
            return self.append(message, bytes(body)), b""
        assert kind is FrameType.READ
        return self.read(message)

    def append(self, message, data):
        if self.refuse is not None:
            raise make_error(self.refuse, f"server {self.server} refuses")
        assert message.ticket.startswith(f"append-{message.chunk}")
        assert pieces_match(data, message.offset, list(message.crcs))
        chunk = self.chunks.setdefault(message.chunk, bytearray())
        if message.offset > len(chunk):
            raise make_error(Code.GAP, f"{message.offset} > {len(chunk)}")
        assert chunk[message.offset : message.offset + len(data)] in (b"", data)
        if message.chunk in self.cluster.sealed:
            raise make_error(Code.SEALED, "sealed")
        if sum(map(len, self.chunks.values())) + len(data) > self.room:
            raise make_error(Code.NO_SPACE, f"server {self.server} is full")
        chunk[message.offset :] = data
        end = len(chunk)
        mine = ()
        if message.sync:
            self.durable[message.chunk] = end
            mine = (receipts.make_receipt(KEY, self.server, message.chunk, message.epoch, end),)
        if not message.onward:
            return m.AppendReply(end, mine)
        onward = self.cluster.chunkservers[message.onward[0].server]
        onward_message = m.Append(
            message.ticket,
            message.chunk,
            message.epoch,
            message.offset,
            message.crcs,
            message.sync,
            message.onward[1:],
        )
        if onward.is_down:
            return m.AppendReply(end, mine, onward.server, int(Code.UNREACHABLE), "down the chain")
        try:
            rest = onward.append(onward_message, data)
        except CloudVergeError as error:
            return m.AppendReply(end, mine, onward.server, int(error.code), error.message)
        return m.AppendReply(rest.length, mine + rest.receipts)

    def read(self, message):
        if message.ticket.startswith("range"):
            return self.read_exactly(message)
        assert message.ticket.startswith("read")
        if message.chunk not in self.chunks:
            raise make_error(Code.NO_CHUNK, "no such chunk here")
        start = message.offset // BLOCK_BYTES * BLOCK_BYTES
        end = message.offset + message.length
        if message.exact and message.chunk not in self.unused:
            start = message.offset
        else:
            end += -end % BLOCK_BYTES
        body = bytes(self.chunks[message.chunk][start:end])
        reply = m.ReadReply(start, tuple(piece_crcs(body, start)), self.unused.get(message.chunk, ()))
        return reply, self._spoiled(message.chunk, start, body)

    def _spoiled(self, number, start, body):
        if number in self.damaged:
            body = bytes([body[0] ^ 1]) + body[1:]
        for chunk, offset in self.bad_bytes:
            if chunk == number and start <= offset < start + len(body):
                body = body[: offset - start] + bytes([body[offset - start] ^ 1]) + body[offset - start + 1 :]
        return body

    def read_exactly(self, message):
        if self.fail_reads:
            raise self.fail_reads.pop(0)
        _, serial, chunk, start, end = map(int, message.ticket.replace("range", "0").split("-"))
        if serial < self.cluster.serial:
            raise make_error(Code.UNAUTHORIZED, "this is no valid ticket")
        assert chunk == message.chunk
        assert start <= message.offset < message.offset + message.length <= end, "outside the ticket"
        if message.chunk not in self.chunks:
            raise make_error(Code.NO_CHUNK, "no such chunk here")
        if not m.ReadReply(0, (), self.unused.get(chunk, ())).has_all(
            message.offset, message.offset + message.length
        ):
            raise make_error(Code.MOVED, "these bytes were cleaned")
        body = bytes(self.chunks[message.chunk][message.offset : message.offset + message.length])
        reply = m.ReadReply(message.offset, tuple(piece_crcs(body, message.offset)))
        return reply, self._spoiled(message.chunk, message.offset, body)

    @property
    def is_down(self):
        return self._scope is None or self._scope.cancel_called


class FakeMetaserver(FrameServer):
    def __init__(self, cluster):
        super().__init__("metaserver")
        self.cluster = cluster
        self.ids = itertools.count(1)
        self.limit = 64 << 20
        self.refuse_allocate = None
        self.damage_reports = []
        self.turn = 0

    def handle(self, kind, message, body):
        return getattr(self, kind.name.lower())(message), b""

    def chunk_allocate(self, message):
        if self.refuse_allocate is not None:
            raise make_error(self.refuse_allocate, "no room anywhere")
        servers = [s for s in self.cluster.chunkservers if s not in message.avoid]
        if len(servers) < 2:
            raise make_error(Code.NO_SPACE, "not enough servers")
        self.turn += 1
        first = servers[self.turn % len(servers)]
        second = servers[(self.turn + 1) % len(servers)]
        chunk = next(self.ids)
        self.cluster.grants[chunk] = (first, second)
        places = tuple(self.place(server) for server in (first, second))
        return m.ChunkGrants((m.ChunkGrant(chunk, 1, self.limit, places, f"append-{chunk}"),))

    def place(self, server):
        return m.Place(server, "127.0.0.1", self.cluster.chunkservers[server].port)

    def chunk_seal(self, message):
        lengths = [r.length for r in message.receipts]
        self.cluster.sealed[message.chunk] = min(lengths, default=0)
        return m.ChunkSealed(self.cluster.sealed[message.chunk], False)

    def chunk_locate(self, message):
        found = []
        for chunk in message.chunks:
            if chunk in self.cluster.grants:
                places = tuple(self.place(server) for server in self.cluster.grants[chunk])
                found.append(m.ChunkPlaces(chunk, chunk in self.cluster.sealed, 0, places))
        return m.ChunkLocateReply(tuple(found))

    def tickets(self, message):
        read = tuple((server, self.cluster.read_ticket) for server in message.servers)
        append = tuple((c, f"append-{c}-again") for c in message.chunks if c not in self.cluster.sealed)
        return m.TicketsReply(60.0, read, append, tuple(self.range_tickets(message.spans)))

    def range_tickets(self, spans):
        runs = []  # [chunk, start, end], adjacent ranges merged
        met = [e for span in spans for e in self.committed_in(span)]
        for chunk, start, end in sorted({(e.chunk, e.chunk_offset, e.chunk_offset + e.length) for e in met}):
            if runs and runs[-1][0] == chunk and runs[-1][2] >= start:
                runs[-1][2] = max(runs[-1][2], end)
            else:
                runs.append([chunk, start, end])
        for chunk, start, end in runs:
            places = tuple(self.place(server) for server in self.cluster.grants[chunk])
            ticket = f"range-{self.cluster.serial}-{chunk}-{start}-{end}"
            yield m.RangeTicket(chunk, start, end - start, ticket, places)

    def committed_in(self, span):
        return clip(self.cluster.committed.get(span.ino, ()), span.offset, span.offset + span.length)

    def damage(self, message):
        self.damage_reports.append(message)
        return m.Empty()


class Cluster:
    """Servers that are dictionaries with a few settings. The tests in tests/faults use the real ones."""

    def __init__(self):
        self.sealed = {}
        self.grants = {}
        self.committed = {}  # extents by inode that a confined session may read
        self.serial = 0  # range tickets with a lower number are refused
        self.read_ticket = "read"
        self.chunkservers = {n: FakeChunkserver(n, self) for n in (1, 2, 3)}
        self.metaserver = FakeMetaserver(self)

    async def start(self, nursery):
        for server in [self.metaserver, *self.chunkservers.values()]:
            await server.start(nursery)

    def appends(self):
        return [
            message
            for server in self.chunkservers.values()
            for kind, message in server.served
            if kind is FrameType.APPEND
        ]
