"""The connections to chunkservers, their speed, and the locations of chunks.

Each server has one connection per *purpose*, a name for one kind of request, so that a request never waits behind the
bytes of another kind of request. The speed and the last failure of each server decide which replica a read asks first.
A ``Place`` is the id and the address of a chunkserver, and a ``Link`` is a connection that reopens itself.
"""

import ssl
from collections import OrderedDict
from collections.abc import Awaitable, Callable

import trio

from cloudverge_client.servers.congestion import Congestion
from cloudverge_client.servers.connection import Connection
from cloudverge_client.servers.metaserver import MetaClient
from cloudverge_client.servers.reconnect import Link
from cloudverge_client.servers.sessioninfo import Rights
from cloudverge_protocol.errors import ChunkFault, Code
from cloudverge_protocol.ids import ChunkId, ServerId
from cloudverge_protocol.messages import ChunkGrant, ChunkLocate, Hello, Place

CONNECT_TIMEOUT_S = 3.0
# HELLO, the request that authenticates a connection, is repeated this often. The ticket in it is valid for at least 25
# s more.
GREET_EVERY_S = 20.0
NEW_SHARE = 0.2  # weight of a new latency in the average
FADE_S = 10.0  # the half-life of a server's measured latency
SHUN_S = 3.0  # a server that failed is asked last for so long
FIRST_GUESS_S = 0.005
LOCATIONS_MAX = 8192
# How long a lookup waits for another task's lookup of the same chunk; short, so that their timeouts do not add up.
SHARED_ASK_S = 0.2

# Makes the HELLO for one server. Its second argument is the chunk that the connection appends to, if any.
HelloTo = Callable[[ServerId, ChunkId | None], Awaitable[Hello]]


class Standing:
    """The latency and load of one chunkserver, by which reads choose a replica."""

    __slots__ = ("_answered_at", "failed_at", "in_flight", "latency_s")

    def __init__(self) -> None:
        self.latency_s = FIRST_GUESS_S
        self._answered_at = 0.0
        self.in_flight = 0
        self.failed_at = -1e9

    def answered(self, elapsed_s: float, now: float) -> None:
        """Add the duration of a read of the usual size to the average.

        If another replica answered first, ``elapsed_s`` is only the time that this server had taken until then.
        """
        known = self.expected_s(now)
        self.latency_s = known + NEW_SHARE * (elapsed_s - known)
        self._answered_at = now

    def expected_s(self, now: float) -> float:
        """How long a read should take. Old measurements fade, so a server that was slow is tried again."""
        faded: float = 0.5 ** ((now - self._answered_at) / FADE_S)
        return FIRST_GUESS_S + (self.latency_s - FIRST_GUESS_S) * faded

    def cost(self, now: float) -> float:
        """The expected wait for an answer, with a penalty after a failure. Reads ask the cheapest server first."""
        penalty = 1e3 if now < self.failed_at + SHUN_S else 0.0
        return penalty + self.expected_s(now) * (1 + self.in_flight)


class ChunkClients:
    """The connections to chunkservers, opened on demand. The owner sets ``nursery`` before the first use."""

    nursery: trio.Nursery

    def __init__(self, hello: HelloTo, *, tls: ssl.SSLContext | None = None) -> None:
        self._hello = hello
        self._tls = tls
        self.congestion = Congestion()
        self._links: dict[tuple[ServerId, str], Link] = {}
        self._addresses: dict[ServerId, tuple[str, int]] = {}
        self._chunks: dict[tuple[ServerId, str], ChunkId] = {}  # the current chunk of each link that appends
        self._standings: dict[ServerId, Standing] = {}

    async def connection(self, place: Place, purpose: str, *, reads: bool = False) -> Connection:
        """An open connection to the server at ``place``. Raises Unavailable, or the server's refusal of HELLO."""
        return await self._link(place, purpose, reads).connection()

    async def for_appends(self, grant: ChunkGrant, purpose: str, *, ahead: bool) -> Connection:
        """An open connection for appends to a chunk, to the first of its servers.

        With ``ahead``, it may be returned before the server has answered its HELLO.
        """
        first = grant.places[0]
        self._chunks[first.server, purpose] = grant.chunk
        return await self._link(first, purpose, reads=False).connection(ahead=ahead)

    def is_connected(self, place: Place, purpose: str) -> bool:
        """Whether a connection for this purpose is open already."""
        link = self._links.get((place.server, purpose))
        return link is not None and link.connected

    def distrust(self, server: ServerId) -> None:
        """Send a new HELLO on every connection to this server before its next call, because it refused a ticket."""
        for (known, _), link in self._links.items():
            if known == server:
                link.distrust()

    def addresses(self) -> list[tuple[str, int]]:
        """The addresses of the chunkservers that this mount has used."""
        return list(self._addresses.values())

    def standing(self, server: ServerId) -> Standing:
        """The latency and load of ``server``, as reads have measured them."""
        known = self._standings.get(server)
        if known is None:
            known = self._standings[server] = Standing()
        return known

    def _link(self, place: Place, purpose: str, reads: bool) -> Link:
        server = place.server
        self._addresses[server] = (place.host, place.port)
        link = self._links.get((server, purpose))
        if link is None:
            link = self._links[server, purpose] = Link(
                lambda: self._addresses[server],
                lambda: self._hello(server, self._chunks.get((server, purpose))),
                self.nursery,
                tls=self._tls,
                connect_timeout_s=CONNECT_TIMEOUT_S,
                greet_every_s=GREET_EVERY_S,
                congestion=self.congestion if reads else None,
            )
        return link

    def close(self) -> None:
        """Close every connection."""
        for link in self._links.values():
            link.close()


class Locations:
    """A cache of the replicas of chunks, as the metaserver has named them. ``ask`` refreshes an entry.

    ``own`` returns the replicas of chunks that this mount is writing.
    """

    def __init__(self, meta: MetaClient, rights: Rights, own: Callable[[ChunkId], tuple[Place, ...]]) -> None:
        self._meta = meta
        self._rights = rights
        self._own = own
        self._known: OrderedDict[ChunkId, tuple[Place, ...]] = OrderedDict()
        self._asking: dict[ChunkId, trio.Event] = {}

    def known(self, chunk: ChunkId) -> tuple[Place, ...]:
        """The replicas of ``chunk`` that the metaserver has named already, or none."""
        return self._known.get(chunk, ())

    async def of(self, chunk: ChunkId) -> tuple[Place, ...]:
        """The replicas of ``chunk``; raises ChunkFault(MOVED) if it does not exist (any more)."""
        known = self._known.get(chunk) or self._own(chunk)
        if known:
            return known
        # Share one lookup, because many fetches of read-ahead reach a new chunk at once.
        if chunk in self._asking:
            with trio.move_on_after(SHARED_ASK_S):
                await self._asking[chunk].wait()
            return self._known.get(chunk) or await self.ask(chunk)
        self._asking[chunk] = trio.Event()
        try:
            return await self.ask(chunk)
        finally:
            self._asking.pop(chunk).set()

    async def ask(self, chunk: ChunkId) -> tuple[Place, ...]:
        """Like ``of``, but always asks the metaserver."""
        self._known.pop(chunk, None)
        reply = await self._meta.locate(ChunkLocate(self._rights.space, (chunk,)))
        for found in reply.chunks:
            if found.chunk == chunk and found.places:
                self._known[chunk] = found.places
                if len(self._known) > LOCATIONS_MAX:
                    self._known.popitem(last=False)
                return found.places
        raise ChunkFault(Code.MOVED, f"chunk {chunk} has no replica any more")
