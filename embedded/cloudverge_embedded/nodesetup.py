"""Fills the folder of a node for ``cv join``: its key, its address and ports, and the result of its enrolment."""

import errno
import hashlib
import random
import shlex
import socket
from functools import partial
from typing import Final
from urllib.parse import urlsplit

import msgspec
from cryptography import x509
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import ec

from cloudverge_embedded import metaservernode
from cloudverge_host import strictpath
from cloudverge_host.files import make_folder, write_atomically
from cloudverge_host.nodefolder import Node, NodeFolder
from cloudverge_host.serverfolder import check_unused
from cloudverge_protocol.errors import Code, Denied, Refused, Unavailable
from cloudverge_wire.certificatenames import general_name, names_in
from cloudverge_wire.enrolment import Enrolled, Key, enrol, fetch_authority
from cloudverge_wire.handover import OF_NODE, take_back

_PORTS: Final = (12_000, 32_000)  # below the range for outgoing connections
_FIXED_PORTS: Final = (7430, 7440)
_TRIES: Final = 200


class Wanted(msgspec.Struct, frozen=True):
    """The options of the command. Empty: unchanged, or the default."""

    url: str = ""
    code: str = ""
    fingerprint: str = ""
    listen: str = ""
    rack: str = ""
    metaserver_code: str = ""


def settle(place: NodeFolder, wanted: Wanted) -> Node:
    """This machine as a member of the cluster. Enrols it if necessary. Raises Unavailable(BUSY) while it runs."""
    try:
        take_back(place.root, OF_NODE)
        check_unused(place.data)
    except Unavailable as error:
        raise Unavailable(
            error.code, f"{error.message}: run cv down --dir {shlex.quote(str(place.root))} first"
        ) from None
    known = place.load()
    if known is None:
        return _enrol(place, wanted, None)
    is_new_code = wanted.code and known.code_hash not in ("", _hash_of(wanted.code))
    if is_new_code or wanted.url not in (
        "",
        known.auth_url,
    ):  # else the cluster has moved, or it is another one
        return _enrol(place, wanted, known)
    host = wanted.listen or known.host
    if not _is_certified(place, host):
        if wanted.code:
            return _enrol(place, wanted, known)
        raise Refused(
            Code.INVALID,
            f"the certificate of this storage node is not valid for {host}: get a new code with cv add-node",
        )
    node = msgspec.structs.replace(known, host=host, rack=wanted.rack or known.rack)
    if node != known:
        place.save_node(node)
    return node


def _enrol(place: NodeFolder, wanted: Wanted, known: Node | None) -> Node:
    if not (wanted.url and wanted.code and wanted.fingerprint):
        raise Refused(
            Code.INVALID,
            f"{place.root} has not joined this cluster yet: run the whole command that cv add-node printed",
        )
    authority = fetch_authority(wanted.url, wanted.fingerprint)
    if known is not None and place.authority.read_text() != authority:
        raise Denied(
            Code.FORBIDDEN, f"{place.root} belongs to another cluster: choose another --dir for this one"
        )
    is_metaserver = bool(wanted.metaserver_code)
    if known is not None and known.is_metaserver != is_metaserver:
        raise Refused(Code.INVALID, f"{place.root} belongs to a {known.noun}: choose another --dir")
    host = wanted.listen or (known.host if known else address_towards(urlsplit(wanted.url).hostname or ""))
    find_port = (
        partial(free_port, host, usual=metaservernode.PORTS) if is_metaserver else partial(free_port, host)
    )
    frame_port = known.frame_port if known else find_port()
    port = known.port if known else find_port(taken=frame_port)
    enrolled = enrol(wanted.url, authority, wanted.code, ensure_key(place), host, socket.gethostname())
    if is_metaserver:
        secrets = metaservernode.fetch_secrets(wanted.url, enrolled, authority, wanted.metaserver_code)
        write_atomically(place.dsn, secrets.dsn.encode())
        enrolled = msgspec.structs.replace(enrolled, join_token=secrets.join_token)
    rack = wanted.rack or (known.rack if known else "")
    node = Node(
        enrolled.cluster,
        wanted.url,
        enrolled.metaserver_url,
        host,
        port,
        frame_port,
        rack,
        _hash_of(wanted.code),
        is_metaserver,
    )
    _save(place, enrolled, authority, node)
    return node


def _hash_of(code: str) -> str:
    return hashlib.sha256(code.encode()).hexdigest()


def ensure_key(place: NodeFolder) -> Key:
    """This machine's private key. Created if it is missing."""
    make_folder(place.root)
    place.root.chmod(0o700)
    if not strictpath.exists(place.key):
        plain = serialization.NoEncryption()  # the file's mode protects it
        key = ec.generate_private_key(ec.SECP256R1())
        pem = key.private_bytes(serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, plain)
        write_atomically(place.key, pem)
    loaded = serialization.load_pem_private_key(place.key.read_bytes(), password=None)
    assert isinstance(loaded, ec.EllipticCurvePrivateKey)
    return loaded


def _save(place: NodeFolder, enrolled: Enrolled, authority: str, node: Node) -> None:
    """Store an enrolment."""
    write_atomically(place.authority, authority.encode())
    write_atomically(place.join_token, enrolled.join_token.encode())
    write_atomically(place.certificate, enrolled.certificate.encode())
    place.save_node(node)


def _is_certified(place: NodeFolder, host: str) -> bool:
    """Whether the certificate is for ``host``. The running server renews it (``enrolment``)."""
    certificate = x509.load_pem_x509_certificate(place.certificate.read_bytes())
    return general_name(host) in names_in(certificate)


def address_towards(host: str) -> str:
    """This machine's address in the network of ``host``. Nothing is sent."""
    family, kind, _, _, address = socket.getaddrinfo(host, 7420, type=socket.SOCK_DGRAM)[0]
    with socket.socket(family, kind) as probe:
        probe.connect(address)
        return str(probe.getsockname()[0])


def free_port(host: str, taken: int = 0, usual: tuple[int, int] = _FIXED_PORTS) -> int:
    """A free port, which is stored and used from then on. The first ones are fixed, for firewalls.

    On loopback, there is no firewall, and several nodes may search at the same time, so the port is random.
    """
    family, kind, _, _, address = socket.getaddrinfo(host, 0, type=socket.SOCK_STREAM)[0]
    fixed = [] if address[0] == "127.0.0.1" else list(range(*usual))
    for port in (*fixed, *(random.SystemRandom().randint(*_PORTS) for _ in range(_TRIES))):
        with socket.socket(family, kind) as probe:
            probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            try:
                probe.bind((address[0], port))
            except OSError as error:
                if error.errno not in (errno.EADDRINUSE, errno.EACCES):
                    raise Unavailable(
                        Code.UNAVAILABLE, f"this machine cannot listen on {host}: {error.strerror}"
                    ) from None
                continue
        if port != taken:
            return port
    raise Unavailable(Code.UNAVAILABLE, f"no free port between {_PORTS[0]} and {_PORTS[1]} on {host}")
