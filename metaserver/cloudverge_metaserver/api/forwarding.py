"""Brings each request of the binary frame protocol to the home of its space: the metaserver that serves that space.

A caller that has set ``Hello.follows`` is told the address of the home, and connects to it. The requests of other
callers are forwarded, with the caller's own ticket, on a separate connection for each caller. So the home checks them
as if they had come directly, and metaservers need not trust each other.

A request is sent again only after NOT_HOME, or if it was never sent. If it is unknown whether the home has carried it
out, the caller's connection is closed, as if the metaserver had crashed. Only the caller knows which requests are safe
to repeat.
"""

import asyncio
import ssl
import time
from collections.abc import Awaitable, Callable
from typing import Final
from urllib.parse import urlsplit

from msgspec.structs import replace

from cloudverge_auth.tokens import Identity
from cloudverge_metaserver.database.roster import SILENT_S, Member, Roster
from cloudverge_metaserver.leasing.homes import Homes, is_moving
from cloudverge_protocol.errors import Code, Unavailable
from cloudverge_protocol.messages import FrameType, Hello, Message
from cloudverge_wire.frameclient import FrameClient
from cloudverge_wire.peer import Answer, Peer

FIND_WITHIN_S: Final = 2 * SILENT_S  # a dead home is replaced within this time
AGAIN_S: Final = 0.1
CONNECT_S: Final = 2.0
ANSWER_WITHIN_S: Final = 120.0  # longer than callers wait for an answer

Serve = Callable[[Identity, FrameType, Message], Awaitable[Answer]]


class _Upstream:
    """The connection on which the requests of one peer go to one metaserver."""

    def __init__(self, peer: Peer, home: Member, tls: ssl.SSLContext | None) -> None:
        self.home, self._peer = home, peer
        self._told: Hello | None = None
        self._calls = 0
        self._is_retired = False
        address = urlsplit(f"//{home.frames}")
        self._client = asyncio.ensure_future(
            FrameClient.connect(
                address.hostname or "", address.port or 0, self._hello, ssl=tls, timeout_s=CONNECT_S
            )
        )
        self._client.add_done_callback(lambda done: done.cancelled() or done.exception())

    def _hello(self) -> Hello:
        assert self._peer.hello is not None
        self._told = self._peer.hello
        return replace(self._told, follows=True)

    async def call(self, kind: FrameType, message: Message) -> Answer:
        """The answer of the home. Raises its error, or NOT_HOME if the request was not sent."""
        self._calls += 1
        try:
            client = await self.connected()
            # The caller has sent a new ticket. Pass it on without waiting: the home checks it before it reads the next
            # request.
            if self._told is not self._peer.hello:
                greeting = client.begin(FrameType.HELLO, self._hello())
                greeting.add_done_callback(lambda done: done.cancelled() or done.exception())
            try:
                reply, body = await client.begin(kind, message, timeout_s=ANSWER_WITHIN_S)
            except Unavailable:
                if client.closed:
                    self._peer.close()
                raise
            return reply, (body,) if body else ()
        finally:
            self._calls -= 1
            if self._is_retired:
                self.retire()

    async def connected(self) -> FrameClient:
        """Wait for the connection to the home. Raises NOT_HOME if the home does not answer."""
        await asyncio.wait((self._client,))
        if self._client.cancelled() or isinstance(self._client.exception(), Unavailable):
            raise Unavailable(Code.NOT_HOME)
        client = self._client.result()
        if client.closed:
            raise Unavailable(Code.NOT_HOME)
        return client

    @property
    def has_failed(self) -> bool:
        """Whether no request can be sent any more."""
        done = self._client
        return done.done() and (done.cancelled() or done.exception() is not None or done.result().closed)

    def retire(self) -> None:
        """Close when the running requests are answered."""
        self._is_retired = True
        if not self._calls:
            self.close()

    def close(self) -> None:
        """Close now."""
        if not self._client.cancel() and not self.has_failed:
            self._client.result().close()


class Forwarding:
    """Answers, forwards or redirects each request.

    ``serve`` answers a request on this metaserver. ``check`` refuses callers whose right has ended.
    """

    def __init__(
        self,
        homes: Homes,
        roster: Roster,
        serve: Serve,
        check: Callable[[Identity], None],
        tls: ssl.SSLContext | None,
    ) -> None:
        self._homes, self._serve, self._check, self._tls = homes, serve, check, tls
        self._upstreams: dict[Peer, _Upstream] = {}
        self._watching: dict[Peer, asyncio.Task[None]] = {}
        roster.on_gone.append(self._lose)

    def handle(self, peer: Peer, kind: FrameType, message: Message) -> Awaitable[Answer]:
        """Answer one request, here or elsewhere."""
        assert isinstance(peer.identity, Identity)
        assert peer.hello is not None
        return self._answer(peer, peer.identity, peer.hello.follows, kind, message)

    async def _answer(
        self, peer: Peer, identity: Identity, follows: bool, kind: FrameType, message: Message
    ) -> Answer:
        space, homes = identity.space, self._homes
        give_up_s, pause_s = None, 0.0
        while True:
            upstream = None
            try:
                if not homes.is_here(space):
                    self._check(identity)
                    upstream = None if follows else self._usable(peer)
                    home = None if upstream else await homes.find(space)
                    if home is not None:
                        upstream = self._open(peer, home)
                if upstream is not None and follows:
                    # Redirect only to a home that answers. Otherwise the caller would conclude that its own network is
                    # down.
                    await upstream.connected()
                    break
                if upstream is not None:
                    return await upstream.call(kind, message)
                with homes.serving(space):
                    return await self._serve(identity, kind, message)
            except Unavailable as error:
                if error.code != Code.NOT_HOME:
                    raise
            if upstream is not None:
                self._retire(peer, upstream)
            give_up_s = give_up_s or time.monotonic() + FIND_WITHIN_S
            if time.monotonic() > give_up_s or peer.closed:
                raise is_moving()
            await asyncio.sleep(pause_s)
            pause_s = AGAIN_S
        raise Unavailable(Code.NOT_HOME, upstream.home.frames)

    def _usable(self, peer: Peer) -> _Upstream | None:
        upstream = self._upstreams.get(peer)
        return None if upstream is None or upstream.has_failed else upstream

    def _open(self, peer: Peer, home: Member) -> _Upstream:
        if peer.closed:  # nothing would close the new connection
            raise is_moving()
        upstream = self._usable(peer)
        if upstream is None or upstream.home.run != home.run:
            if upstream is not None:
                upstream.retire()
            upstream = self._upstreams[peer] = _Upstream(peer, home, self._tls)
        if peer not in self._watching:
            self._watching[peer] = asyncio.create_task(self._watch(peer))
        return upstream

    def _retire(self, peer: Peer, upstream: _Upstream) -> None:
        upstream.retire()
        if self._upstreams.get(peer) is upstream:
            del self._upstreams[peer]

    async def _watch(self, peer: Peer) -> None:
        await peer.gone()
        del self._watching[peer]
        if (upstream := self._upstreams.pop(peer, None)) is not None:
            upstream.close()

    def _lose(self, member: Member) -> None:
        """Close the connections to a metaserver that has left the list of running ones.

        If its process is frozen, they would otherwise stay open, and their requests would go on waiting.
        """
        for upstream in self._upstreams.values():
            if upstream.home.run == member.run:
                upstream.close()

    def close(self) -> None:
        """End the forwarded requests, because the server stops and would wait for them."""
        for upstream in self._upstreams.values():
            upstream.close()
