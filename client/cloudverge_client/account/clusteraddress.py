"""The addresses of a cluster: read from the folder of a cluster on this machine, or given on the command line.

The folder's ``cluster.json`` is read again for every new connection, because the servers can restart on other ports.

If a CA is known, nothing is ever sent in plain text.
"""

import json
import os
import ssl
from contextlib import suppress
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

from cloudverge_client.servers.route import Route, RoutedTls, address_in
from cloudverge_host import strictpath
from cloudverge_host.clusterfolder import REPORT, Folder, default_root
from cloudverge_host.locks import is_locked
from cloudverge_host.serverfolder import read_membership
from cloudverge_protocol import typed
from cloudverge_protocol.errors import Code, ProtocolFault, Refused, Unavailable
from cloudverge_protocol.ids import ServerId
lazy from cloudverge_host.systemcas import client_context  # cv status does not need it

METASERVER_PORT = 7421  # the default port of the metaserver's binary protocol
LOOPBACK = ("127.0.0.1", "localhost", "::1")


@dataclass(frozen=True)
class Endpoints:
    """The addresses that a mount needs.

    The CA certificate is the file ``ca``, or the text ``ca_pem``.
    """

    auth_url: str
    metaserver: tuple[str, int]
    cluster: str = ""  # empty: not known yet
    metaserver_url: str = ""  # the metaserver's HTTP address; empty: not known
    ca: Path | None = None
    ca_pem: str = ""
    route: Route | None = None  # set if the cluster can be reached through its one address

    def tls(self) -> ssl.SSLContext | None:
        """The TLS settings for the servers; None for plain text, which is allowed on loopback without a CA."""
        if self.ca is not None or self.ca_pem:
            return trusting(self.ca, self.ca_pem, self.route)
        return client_context() if self.auth_url.startswith("https:") else None


def pem_in(file: Path) -> str:
    """The certificates in a file.

    Characters outside ASCII are dropped, because ``ssl`` refuses them even in comments. Raises OSError, ValueError.
    """
    return typed.text_of(file.read_bytes()).encode("ascii", "ignore").decode()


def trusting(ca: Path | None, pem: str = "", route: Route | None = None) -> ssl.SSLContext:
    """TLS settings that accept only servers with a certificate of this CA."""
    context = (ssl.SSLContext if route is None else RoutedTls)(ssl.PROTOCOL_TLS_CLIENT)
    if route is not None and isinstance(context, RoutedTls):
        context.route = route
    context.minimum_version = ssl.TLSVersion.TLSv1_2
    try:
        context.load_verify_locations(cadata=(pem_in(ca) if ca else "") + pem or "none")
    except (OSError, ValueError, TypeError) as error:
        is_unreadable = isinstance(error, OSError) and not isinstance(error, ssl.SSLError)
        why = getattr(error, "strerror", "") if is_unreadable else "it is not a PEM certificate"
        raise Refused(
            Code.INVALID, f"the CA certificate {ca or 'that was pinned'} cannot be used: {why}"
        ) from None
    return context


def default_cluster_folder() -> Path:
    """The folder of the cluster that ``cv up`` starts without --dir."""
    return default_root()


def split_address(text: str, default_port: int = METASERVER_PORT) -> tuple[str, int]:
    """``host:port`` or ``host`` as a pair; raises ProtocolFault."""
    try:
        parts = urlsplit(f"//{text}")
        host, port = parts.hostname, parts.port
    except ValueError:
        host = None
    if not host:
        raise ProtocolFault(Code.BAD_REQUEST, f"{text!r} is not an address: write HOST:PORT")
    return host, port or default_port


def has_cluster(folder: Path) -> bool:
    """Whether a cluster was ever started in ``folder``."""
    return strictpath.exists(folder / REPORT)


def load_cluster(folder: Path) -> Endpoints:
    """The addresses in ``folder/cluster.json``. Raises Unavailable if it is missing, ProtocolFault if it is damaged."""
    path = folder / REPORT
    try:
        report: dict[str, Any] = json.loads(path.read_bytes())
        ca = report.get("ca")
        if ca and not str(report["auth_url"]).startswith("https:"):
            raise ValueError("it names a CA, but its servers do not speak TLS")
        return Endpoints(
            auth_url=str(report["auth_url"]),
            metaserver=split_address(str(report["metaserver_frames"])),
            cluster=str(report["cluster"]),
            metaserver_url=str(report.get("metaserver_url") or ""),
            ca=folder / ca if ca else None,
        )
    except FileNotFoundError:
        raise Unavailable(Code.UNREACHABLE, f"there is no cluster in {folder}") from None
    except OSError as error:
        raise Unavailable(Code.UNREACHABLE, f"{path} cannot be read: {error.strerror}") from None
    except (ValueError, KeyError, TypeError) as error:
        raise ProtocolFault(Code.BAD_REQUEST, f"{path} is damaged: {error!r}") from None


def _stores_on_disk_of(folder: Path, path: Path) -> list[Path]:
    try:
        servers = json.loads((folder / REPORT).read_bytes())["servers"]
        if any(server["name"].startswith("gateway") for server in servers):
            return []
        stores = [Path(server["data_dir"]) for server in servers if server["name"].startswith("chunkserver")]
        existing = next(each for each in (path, *path.parents) if strictpath.exists(each))
        return stores if {store.stat().st_dev for store in stores} == {existing.stat().st_dev} else []
    except OSError, ValueError, KeyError, TypeError:
        return []


def stores_on_disk_of(folder: Path, path: Path) -> bool:
    """Whether the cluster in ``folder`` has no bucket, and its own chunkservers use the file system of ``path``."""
    return bool(_stores_on_disk_of(folder, path))


def data_folders_on_disk_of(folder: Path, path: Path, cluster: str) -> dict[ServerId, Path]:
    """The data folders of the chunkservers of ``cluster`` that this user may read.

    The result is empty unless ``stores_on_disk_of`` is true.
    """
    found = {}
    for store in _stores_on_disk_of(folder, path):
        with suppress(OSError, ValueError, KeyError, TypeError, RecursionError):
            membership = json.loads(read_membership(store))
            if membership["cluster"] == cluster:
                found[ServerId(membership["server"])] = store
    return found


def supervisor_runs(folder: Path) -> bool:
    """Whether the supervisor of the cluster in ``folder`` runs. It keeps the servers running."""
    # Following a symlink is safe here: no server can write to this folder, so only its owner can have made one.
    return is_locked(Path(os.path.realpath(Folder(folder).supervisor_lock)))


def remote(server_url: str, metaserver: str | None, ca: Path | None, ca_pem: str = "") -> Endpoints:
    """The addresses of a cluster by the URL of its auth server. Plain HTTP is allowed only for this machine."""
    parts = urlsplit(server_url)
    if parts.scheme not in ("http", "https") or not parts.hostname:
        raise Refused(
            Code.INVALID, f"{server_url!r} is not the address of a server: write https://HOST[:PORT]"
        )
    if parts.scheme == "http" and (ca is not None or ca_pem or parts.hostname not in LOOPBACK):
        raise Refused(Code.INVALID, f"{server_url} would get your password in plain text: use https")
    address = split_address(metaserver or parts.hostname)
    return Endpoints(server_url.rstrip("/"), address, ca=ca, ca_pem=ca_pem)


def routed(endpoints: Endpoints, one_address: str | None, *, is_metaserver_given: bool = False) -> Endpoints:
    """Add to ``endpoints`` a route through the cluster's one address.

    ``one_address`` is "" if the cluster has none. None means that this is not known, and ``auth_url`` is then tried as
    the one address.
    """
    url = endpoints.auth_url if one_address is None else one_address
    if not url.startswith("https://") or (endpoints.ca is None and not endpoints.ca_pem):
        return endpoints
    given = endpoints.metaserver if is_metaserver_given else None
    try:
        auth, _ = address_in(endpoints.auth_url), address_in(url)
    except ValueError:
        raise Refused(
            Code.INVALID, f"{url!r} is not the address of a server: write https://HOST[:PORT]"
        ) from None
    return replace(endpoints, route=Route(url, auth, endpoints.metaserver, one_address is None, given))
