"""The metaservers, for requests that have no ticket to name them: links to files, tunnels, and purges."""

import math
from collections.abc import Awaitable, Callable, Mapping
from contextlib import suppress
from typing import Final
from urllib.parse import urlsplit

import trio

from cloudverge_client.account.authserver import Metaserver
from cloudverge_client.account.clusteraddress import split_address
from cloudverge_client.account.metaservers import Metaservers
from cloudverge_protocol.errors import CloudVergeError, Code, Unavailable
from cloudverge_web.front.targets import ASK_AGAIN_S, CONNECT_S, Address
from cloudverge_web.purgewatch import Purges

LIST: Final = "/v1/metaservers"
ADDRESSES: Final = "/v1/servers/addresses"
PURGES: Final = "/v1/purges"
STAY_S: Final = 3.0  # another metaserver would count a resumed download again
AFTER_SILENCE_S: Final = 30.0  # tunnels to chunkservers must not wait for a frozen auth again and again


class Directory:
    """``ask`` gets the list of auth, only when a request needs it. ``first_url`` "": the one in that list."""

    def __init__(
        self, ask: Callable[[], Awaitable[list[Metaserver]]], servers: Metaservers, first_url: str
    ) -> None:
        self._ask, self._servers, self._first_url = ask, servers, first_url
        self._listed = [Metaserver("", "")]
        self._due_s = -math.inf
        self._asking = trio.Lock()

    async def answering(self, stay_s: float = STAY_S) -> str:
        """The URL of a metaserver that answers now, or else of the first one. Raises Unavailable."""
        first, *further = await self._list()
        if not (url := self._first_url or first.url):
            raise Unavailable(Code.UNAVAILABLE, "auth has not said where the metaserver is: try again")
        return await self._servers.choose(url, further, stay_s)

    async def further_ports(self) -> list[Address]:
        """Both ports of each further metaserver."""
        _, *further = await self._list()
        return [split_address(text) for each in further for text in (each.frames, urlsplit(each.url).netloc)]

    async def chunkservers(self, token: str) -> list[Address]:
        """The frame ports that a metaserver lists. Raises CloudVergeError."""
        server = self._servers.at(await self.answering(stay_s=1.0))
        listed = await server.ask("GET", ADDRESSES, list[str], token=token, timeout_s=CONNECT_S)
        return [split_address(each) for each in listed]

    async def purges(self, token: str, since: Mapping[int, int]) -> Purges:
        """Which of these spaces had a purge after the given seq. Raises CloudVergeError."""
        server = self._servers.at(await self.answering())
        return await server.ask("POST", PURGES, Purges, body={"since": list(since.items())}, token=token)

    async def _list(self) -> list[Metaserver]:
        """Without auth, the last list stays."""
        async with self._asking:
            if trio.current_time() > self._due_s:
                with trio.move_on_after(CONNECT_S) as waiting, suppress(CloudVergeError):
                    self._listed = await self._ask()
                can_pause = waiting.cancelled_caught and self._listed[0].url
                self._due_s = trio.current_time() + (AFTER_SILENCE_S if can_pause else ASK_AGAIN_S)
        return self._listed
