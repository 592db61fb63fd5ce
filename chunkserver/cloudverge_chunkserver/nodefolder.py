"""The folder of a storage node (0700), with its key, certificate, CA and join token (0600).

node.json    the cluster, its addresses, and our ports; written last, when the enrolment is complete
ca.pem node.pem node.key join-token
dsn          only for a metaserver, which also has the cluster's own join token
data/        the data folder of the server
"""

import errno
import random
import socket
from pathlib import Path
from typing import Final

import msgspec
from cryptography import x509
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import ec

from cloudverge_chunkserver.datafolder import write_private
from cloudverge_chunkserver.enrolment import Enrolled, Key
from cloudverge_protocol.errors import Code, ProtocolFault, Unavailable
from cloudverge_wire.certificatenames import general_name, names_in

_PORTS: Final = (12_000, 32_000)  # below the range for outgoing connections
_FIXED_PORTS: Final = (7430, 7440)
_TRIES: Final = 200


class Node(msgspec.Struct, frozen=True):
    """``node.json``."""

    cluster: str
    auth_url: str
    metaserver_url: str
    host: str
    port: int
    frame_port: int
    rack: str = ""
    # Hash of the code that the node enrolled with. The same code may be given again; a new one enrols the node anew.
    code_hash: str = ""
    is_metaserver: bool = False


class NodeFolder:
    """The paths and files of one storage node."""

    def __init__(self, root: Path) -> None:
        self.root = root
        self.data = root / "data"
        self.authority = root / "ca.pem"
        self.certificate = root / "node.pem"
        self.key = root / "node.key"
        self.join_token = root / "join-token"
        self.dsn = root / "dsn"
        self.bucket_file = root / "bucket"  # only of a gateway
        self.ready = root / "ready.json"
        self._node = root / "node.json"

    @property
    def log(self) -> Path:
        """The log of a server that runs in the background."""
        return self.root / ("metaserver.log" if self.dsn.exists() else "chunkserver.log")

    def load(self) -> Node | None:
        """The stored enrolment; None before the first one."""
        try:
            return msgspec.json.decode(self._node.read_bytes(), type=Node)
        except FileNotFoundError:
            return None
        except msgspec.DecodeError:
            raise ProtocolFault(
                Code.BAD_REQUEST,
                f"{self._node} is damaged: delete it, then join again with a new code of cv add-node",
            ) from None

    def ensure_key(self) -> Key:
        """This machine's private key. Created if it is missing."""
        self.root.mkdir(mode=0o700, parents=True, exist_ok=True)
        self.root.chmod(0o700)
        if not self.key.exists():
            plain = serialization.NoEncryption()  # the file's mode protects it
            key = ec.generate_private_key(ec.SECP256R1())
            pem = key.private_bytes(serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, plain)
            write_private(self.key, pem)
        loaded = serialization.load_pem_private_key(self.key.read_bytes(), password=None)
        assert isinstance(loaded, ec.EllipticCurvePrivateKey)
        return loaded

    def save(self, enrolled: Enrolled, authority: str, node: Node) -> None:
        """Store an enrolment."""
        write_private(self.authority, authority.encode())
        write_private(self.join_token, enrolled.join_token.encode())
        write_private(self.certificate, enrolled.certificate.encode())
        write_private(self._node, msgspec.json.encode(node))

    def save_node(self, node: Node) -> None:
        """Store changes without a new enrolment."""
        write_private(self._node, msgspec.json.encode(node))

    def is_certified(self, host: str) -> bool:
        """Whether the certificate is for ``host``. The running server renews it (``enrolment``)."""
        certificate = x509.load_pem_x509_certificate(self.certificate.read_bytes())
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
