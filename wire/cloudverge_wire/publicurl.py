"""The one address of a cluster, and the proxies in front of it, as operators write them. Pure."""

import re
from ipaddress import IPv4Network, IPv6Network, ip_network
from typing import Final

Networks = tuple[IPv4Network | IPv6Network, ...]
_URL: Final = re.compile(
    r"https://([a-z0-9]([a-z0-9.-]{0,251}[a-z0-9])?|\[[0-9a-f:]{2,39}\])(?::([0-9]{1,5}))?/?"
)


def public_url(text: str) -> str:
    """The address as browsers name it in ``Origin``. Raises ValueError."""
    found = _URL.fullmatch(text.lower())
    port = int(found[3] or 443) if found else 0
    if found is None or not 0 < port < 65536:
        raise ValueError(f"{text!r}: https://NAME or https://NAME:PORT is expected, without a path")
    return f"https://{found[1]}" + ("" if port == 443 else f":{port}")


def networks_in(text: str) -> Networks:
    """The addresses and networks in a list with commas. Raises ValueError."""
    try:
        return tuple(ip_network(each.strip(), strict=False) for each in text.split(",") if each.strip())
    except ValueError:
        raise ValueError(
            f"{text!r}: IP addresses or networks are expected, such as 192.0.2.7,10.0.0.0/8"
        ) from None
