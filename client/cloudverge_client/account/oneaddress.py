"""Asks whether a URL is the *one address* of a cluster: a single HTTPS address that leads to all of its servers.

Only the first sign-in and programs with a machine token need this.
"""

import ssl
from typing import Final

import httpx
import msgspec

from cloudverge_client.account.jsonhttp import TIMEOUT_S
from cloudverge_client.servers.httpways import way_to_front
from cloudverge_protocol.errors import Code, Unavailable

WELL_KNOWN: Final = "/.well-known/cloudverge"


class Introduction(msgspec.Struct, frozen=True):
    """What a cluster says about itself at its one address. ``ca`` is in PEM."""

    cluster: str
    ca: str
    url: str


async def introduction_of(
    url: str, outer: ssl.SSLContext, transport: httpx.AsyncBaseTransport | None = None
) -> Introduction | None:
    """The introduction of the cluster at ``url``, or None if something else answers there.

    Raises Unavailable, or Untrusted if the TLS settings ``outer`` refuse the certificate.
    """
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
    except msgspec.DecodeError, UnicodeError, RecursionError:
        return None
