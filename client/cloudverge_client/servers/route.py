"""Which ways lead to each server of a cluster that has *one address*.

The one address is a public HTTPS URL for the whole cluster. The *relay* there forwards WebSocket tunnels to the
servers, for devices that cannot connect to them directly.

The ``Route`` is an attribute of the TLS settings (``RoutedTls``). So everything that can connect can also use the
relay, and the relay is never used without the cluster's own TLS inside.
"""

import ssl
from dataclasses import dataclass
from functools import cached_property
from ipaddress import ip_address
from typing import Final
from urllib.parse import quote, urlsplit

from cachetools import TTLCache

lazy from cloudverge_host.systemcas import client_context  # cv status does not need it

REMEMBER_S: Final = 300.0
REMEMBERED_MAX: Final = 1024
HTTPS_PORT: Final = 443

Address = tuple[str, int]


def address_in(url: str) -> Address:
    """The host and the port of an HTTPS address. Raises ValueError."""
    parts = urlsplit(url)
    return parts.hostname or "", parts.port or HTTPS_PORT


def written(address: Address) -> str:
    """HOST:PORT, with brackets around an IPv6 address."""
    host, port = address
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"


def means_this_machine(host: str) -> bool:
    """Whether a connection to ``host`` stays on the machine that makes it."""
    try:
        parsed = ip_address(host)
    except ValueError:
        return host.lower().rstrip(".").rpartition(".")[2] == "localhost"
    parsed = getattr(parsed, "ipv4_mapped", None) or parsed
    return parsed.is_loopback or parsed.is_unspecified


@dataclass(frozen=True)
class Route:
    """The addresses of one cluster.

    ``url`` is the one address. ``auth`` is the address at which the user has signed in, which can be the same.
    ``is_guess`` says that we do not know yet whether ``url`` has a relay, or is a plain auth server. ``given`` is an
    address of the metaserver that the user has named, such as the end of an SSH tunnel.
    """

    url: str
    auth: Address
    metaserver: Address
    is_guess: bool = False
    given: Address | None = None

    @property
    def front(self) -> Address:
        """The host and port of the one address, where the connection to the relay goes."""
        return address_in(self.url)

    def may_dial(self, server: Address) -> bool:
        """Whether a direct connection can lead to this server."""
        if server == self.front:
            return self.is_guess
        is_elsewhere = means_this_machine(server[0]) and not means_this_machine(self.auth[0])
        return not is_elsewhere or server == self.given

    def path_to(self, server: Address) -> str:
        """The path of the WebSocket that leads to this server."""
        return "/relay/auth" if server == self.auth else f"/relay/{quote(written(server), safe=':')}"

    def relayed_name(self, server: Address) -> str:
        """The name that the certificate at the far end of the tunnel must have."""
        return self.front[0] if server == self.auth else server[0]


class RoutedTls(ssl.SSLContext):
    """The TLS settings for the servers of a cluster, with the route to them."""

    route: Route

    @cached_property
    def outer(self) -> ssl.SSLContext:
        """The TLS settings for the one address itself. They trust the system's CAs, or those in SSL_CERT_FILE."""
        return client_context()

    @cached_property
    def relayed(self) -> TTLCache[Address, bool]:
        """The servers for which the relay was lately faster than a direct connection."""
        return TTLCache(REMEMBERED_MAX, REMEMBER_S)
