"""Recognizes and stops a storage node (``cv join``), for ``cv up`` and ``cv down``.

The files belong to the chunkserver: ``node.json`` names the cluster, and the running server locks ``data/lock``,
which contains its pid.
"""

import contextlib
import os
import signal
from pathlib import Path
from typing import Final

import msgspec

from cloudverge_embedded.atomicfile import read_optional
from cloudverge_embedded.locks import holder_of
from cloudverge_embedded.processes import Identity, stop

STOP_WITHIN_S: Final = 30.0


class Node(msgspec.Struct, frozen=True):
    """The part of ``node.json`` that is needed here."""

    auth_url: str
    is_metaserver: bool = False

    @property
    def noun(self) -> str:
        """What it is, in messages."""
        return "metaserver" if self.is_metaserver else "storage node"


def load_node(root: Path) -> Node | None:
    """The storage node in a folder, or None."""
    content = read_optional(root / "node.json")
    return msgspec.json.decode(content, type=Node) if content else None


def stop_node(root: Path) -> bool:
    """Stop the chunkserver of a storage node; returns False if it was not running."""
    pid = holder_of(root / "data" / "lock")
    identity = Identity.of(pid) if pid else None
    if identity is None or not _has_open(identity, root / "data" / "lock"):
        return False
    stop([(identity, signal.SIGTERM)], STOP_WITHIN_S)
    return True


def _has_open(process: Identity, lock: Path) -> bool:
    """The node writes the pid itself, and must not make root end just any process."""
    for descriptor in Path(f"/proc/{process.pid}/fd").glob("*"):
        with contextlib.suppress(OSError):  # closed meanwhile
            if os.path.samestat(descriptor.stat(), lock.lstat()):
                return True
    return False
