"""The HTTP proxy that HTTPS_PROXY and NO_PROXY name, and its request CONNECT. No message contains its password."""

import base64
import re
from collections.abc import Mapping
from dataclasses import dataclass, field
from ipaddress import ip_address, ip_network
from typing import Final
from urllib.parse import unquote_to_bytes, urlsplit

from cloudverge_client.servers.route import HTTPS_PORT, Address, means_this_machine, written
from cloudverge_client.servers.tls import Wire
from cloudverge_protocol.errors import Code, Unavailable

HEAD_BYTES_MAX: Final = 16 * 1024
_PORTS: Final = {"http": 80, "https": HTTPS_PORT}
_STATUS: Final = re.compile(rb"HTTP/1\.[01] (\d{3})")


@dataclass(frozen=True)
class WebProxy:
    """An HTTP proxy. ``authorization`` is the value of the header Proxy-Authorization, or empty without a user."""

    address: Address
    speaks_tls: bool = False
    authorization: str = field(default="", repr=False)


def proxy_for(server: Address, environment: Mapping[str, str]) -> WebProxy | None:
    """The proxy for HTTPS to ``server``, if there is one. Pure. Raises Unavailable if the setting cannot be used."""
    url, exceptions = (
        environment.get(name.lower(), environment.get(name, "")) for name in ("HTTPS_PROXY", "NO_PROXY")
    )
    is_excepted = any(_matches(each.strip().lower(), server) for each in exceptions.split(","))
    if not url or is_excepted or means_this_machine(server[0]):
        return None
    try:
        parts = urlsplit(url if "://" in url else f"http://{url}")
        address = parts.hostname or "", parts.port or _PORTS[parts.scheme]
    except ValueError, KeyError:
        address = "", 0
    if not address[0] or parts.scheme not in _PORTS:
        raise Unavailable(
            Code.UNREACHABLE, "HTTPS_PROXY cannot be used: write http://[USER:PASSWORD@]HOST:PORT"
        )
    secret = base64.b64encode(unquote_to_bytes(f"{parts.username}:{parts.password or ''}")).decode()
    return WebProxy(address, parts.scheme == "https", f"Basic {secret}" if parts.username else "")


def _matches(pattern: str, server: Address) -> bool:
    """Whether an entry of NO_PROXY matches. As in curl, it is ``*``, a domain, an address, or a network."""
    try:
        return ip_address(server[0]) in ip_network(pattern.strip("[]"), strict=False)
    except ValueError:
        domain = pattern.lstrip("*.")
        names = (f".{server[0]}", f".{written(server)}")
        return pattern == "*" or (bool(domain) and any(name.endswith(f".{domain}") for name in names))


async def ask_to_connect(wire: Wire, proxy: WebProxy, server: Address) -> None:
    """Send CONNECT to the proxy, so that ``wire`` leads to ``server`` afterwards. Raises Unavailable or OSError."""
    lines = [f"CONNECT {written(server)} HTTP/1.1", f"Host: {written(server)}"]
    lines += [f"Proxy-Authorization: {proxy.authorization}"] if proxy.authorization else []
    await wire.send(["\r\n".join([*lines, "", ""]).encode()])
    # This cannot read beyond the proxy's headers, because in TLS the client speaks first.
    head, filled = bytearray(HEAD_BYTES_MAX), 0
    while filled < len(head) and b"\r\n\r\n" not in head:
        count = await wire.receive_into(memoryview(head)[filled:])
        if not count:
            break
        filled += count
    found = _STATUS.match(head)
    status = found[1].decode() if found else "no HTTP"
    if not status.startswith("2"):
        advice = ": check the user and the password in HTTPS_PROXY" if status == "407" else ""
        raise Unavailable(
            Code.UNREACHABLE,
            f"the proxy {written(proxy.address)} answered {status} for {written(server)}{advice}",
        )
