"""The address of a client behind proxies. Pure.

Each proxy appends the address of its caller to X-Forwarded-For. So the header is true from the right end up to the
first address that is not one of our proxies. The client can have written all that comes before.
"""

from collections.abc import Iterable
from ipaddress import IPv4Address, IPv6Address, ip_address

from cloudverge_wire.publicurl import Networks


def client_behind(peer: str, forwarded: Iterable[str], trusted: Networks) -> str:
    """``peer``: the other end of the connection. ``forwarded``: the values of X-Forwarded-For, in order."""
    client = _parsed(peer)
    for hop in reversed(",".join(forwarded).split(",")):
        if client is None or not any(client in network for network in trusted):
            break
        if (before := _parsed(hop)) is None:
            break
        client = before
    return peer if client is None else str(client)


def _parsed(text: str) -> IPv4Address | IPv6Address | None:
    """Some proxies add the port."""
    text = text.strip()
    if text.startswith("["):
        text = text[1:].partition("]")[0]
    elif text.count(":") == 1:
        text = text.partition(":")[0]
    try:
        address = ip_address(text.partition("%")[0])
    except ValueError:
        return None
    return (address.ipv4_mapped or address) if isinstance(address, IPv6Address) else address
