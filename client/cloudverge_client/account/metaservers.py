"""HTTP connections to the metaservers of one cluster, and the choice of one that answers."""

import ssl
from collections.abc import Callable, Iterable
from typing import Final

from cachetools import LRUCache

from cloudverge_client.account.authserver import Metaserver
from cloudverge_client.account.jsonhttp import JsonHttp
from cloudverge_client.servers.answering import HEAD_START_S, first_answering

KEPT_MAX: Final = 256


class Metaservers:
    """One HTTP client for each metaserver. ``tls`` is called at the first use of each."""

    def __init__(self, tls: Callable[[], ssl.SSLContext | None]) -> None:
        self._tls = tls
        self._servers: LRUCache[str, JsonHttp] = LRUCache(KEPT_MAX)
        self._chosen = ""

    async def aclose(self) -> None:
        """Close the connections."""
        for server in list(self._servers.values()):
            await server.aclose()

    def at(self, url: str) -> JsonHttp:
        """The client for the metaserver at this URL."""
        if url not in self._servers:
            self._servers[url] = JsonHttp("metaserver", url, self._tls())
        return self._servers[url]

    async def choose(self, first: str, further: Iterable[Metaserver], first_s: float = HEAD_START_S) -> str:
        """The URL of a metaserver that answers now.

        The one that was chosen last is tried first, so a frozen server delays only one request.
        """
        urls = sorted([first, *(each.url for each in further)], key=lambda url: url != self._chosen)
        self._chosen = await first_answering(
            urls, lambda url: self.at(url).ask("GET", "/healthz", object), first_s
        )
        return self._chosen
