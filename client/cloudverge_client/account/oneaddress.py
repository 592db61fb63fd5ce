"""Asks an address whether it is the one address of a cluster. Only the first sign-in needs this."""

import ssl
from typing import Final

import httpx
import msgspec

from cloudverge_client.account.jsonhttp import TIMEOUT_S
from cloudverge_client.servers.httpways import way_to_front
from cloudverge_protocol.errors import Code, Unavailable

WELL_KNOWN: Final = "/.well-known/cloudverge"


class Introduction(msgspec.Struct, frozen=True):
    """What a one address says about its cluster. ``ca`` is in PEM."""

    cluster: str
    ca: str
    url: str


async def introduction_of(
    url: str, outer: ssl.SSLContext, transport: httpx.AsyncBaseTransport | None = None
) -> Introduction | None:
    """None if something else answers there. Raises Unavailable; Untrusted if ``outer`` refuses the certificate."""
    try:
        async with httpx.AsyncClient(
            transport=transport or way_to_front(outer), timeout=TIMEOUT_S, trust_env=False
        ) as http:
            answer = await http.get(url.rstrip("/") + WELL_KNOWN)
    except (httpx.HTTPError, httpx.InvalidURL) as error:
        raise Unavailable(Code.UNREACHABLE, f"{url} cannot be reached: {error}") from None
    if answer.is_server_error:
        raise Unavailable(Code.UNAVAILABLE, f"{url} answered {answer.status_code}: its cluster may be down")
    try:
        return msgspec.json.decode(answer.content, type=Introduction)
    except (msgspec.DecodeError, UnicodeError, RecursionError):
        return None
