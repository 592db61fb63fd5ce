"""The folder of a storage node (0700), with its key, certificate, CA and join token (0600).

node.json    the cluster, its addresses, and our ports; written last, when the enrolment is complete
ca.pem node.pem node.key join-token
dsn          only for a metaserver, which also has the cluster's own join token
data/        the data folder of the server
"""

import os
from pathlib import Path
from typing import Final

import msgspec
import platformdirs

from cloudverge_host import strictpath
from cloudverge_host.files import write_atomically
from cloudverge_host.serverfolder import LOCK
from cloudverge_protocol.errors import Code, ProtocolFault

ROOT_FOLDER: Final = Path("/var/lib/cloudverge-node")


def default_folder() -> Path:
    """The default folder of a storage node."""
    return ROOT_FOLDER if os.geteuid() == 0 else platformdirs.user_data_path("cloudverge-node")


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

    @property
    def noun(self) -> str:
        """What it is, in messages."""
        return "metaserver" if self.is_metaserver else "storage node"


class NodeFolder:
    """The paths and files of one storage node."""

    def __init__(self, root: Path) -> None:
        self.root = root
        self.data = root / "data"
        self.lock = self.data / LOCK
        self.authority = root / "ca.pem"
        self.certificate = root / "node.pem"
        self.key = root / "node.key"
        self.join_token = root / "join-token"
        self.dsn = root / "dsn"
        self.bucket_file = root / "bucket"  # only of a gateway
        self.ready = root / "ready.json"
        self.node_file = root / "node.json"

    @property
    def log(self) -> Path:
        """The log of a server that runs in the background."""
        return self.root / ("metaserver.log" if strictpath.exists(self.dsn) else "chunkserver.log")

    def load(self) -> Node | None:
        """The stored enrolment; None before the first one."""
        try:
            return msgspec.json.decode(self.node_file.read_bytes(), type=Node)
        except FileNotFoundError:
            return None
        except msgspec.DecodeError:
            raise ProtocolFault(
                Code.BAD_REQUEST,
                f"{self.node_file} is damaged: delete it, then join again with a new code of cv add-node",
            ) from None

    def save_node(self, node: Node) -> None:
        """Store ``node.json``."""
        write_atomically(self.node_file, msgspec.json.encode(node))
