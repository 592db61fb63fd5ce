"""The connections to the metaservers, which send the files behind links."""

import ssl
from collections.abc import AsyncIterator
from contextlib import aclosing, asynccontextmanager
from functools import partial
from typing import Final

import httpx

from cloudverge_client.account.authserver import AuthClient, Metaserver
from cloudverge_client.account.metaservers import Metaservers
from cloudverge_web.filelinks import FileLinks
from cloudverge_web.front.directory import LIST, Directory

DOWNLOADS_MAX: Final = 1024


@asynccontextmanager
async def reach_metaservers(
    auth: AuthClient, tls: ssl.SSLContext | None, first_url: str, join_token: str
) -> AsyncIterator[tuple[Directory, FileLinks]]:
    """The list of the metaservers, and the links that they serve. Nothing connects before a request needs it."""
    trusted = tls or ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)  # httpx would load all CAs of the system
    limits = httpx.Limits(max_connections=DOWNLOADS_MAX, max_keepalive_connections=16)
    async with (
        aclosing(Metaservers(lambda: tls)) as metaservers,
        httpx.AsyncHTTPTransport(verify=trusted, limits=limits) as way,
    ):
        ask = partial(auth.ask, "GET", LIST, list[Metaserver], token=join_token)
        directory = Directory(ask, metaservers, first_url)
        yield directory, FileLinks(directory.answering, way, join_token)
