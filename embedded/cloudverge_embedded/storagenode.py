"""Recognizes and stops a storage node (``cv join``), for ``cv up`` and ``cv down``.

The process that ``cv join`` has started holds the lock of the node's data folder, which contains its pid.
"""

import contextlib
import os
import signal
from pathlib import Path
from typing import Final

from cloudverge_embedded.processes import Identity, stop
from cloudverge_embedded.systemd import stop_service
from cloudverge_host import strictpath
from cloudverge_host.locks import holder_of
from cloudverge_host.nodefolder import Node, NodeFolder

STOP_WITHIN_S: Final = 30.0


def load_node(root: Path) -> Node | None:
    """The storage node in a folder, or None."""
    return NodeFolder(root).load()


def stop_node(root: Path) -> bool:
    """Stop the server of a node; returns False if it was not running."""
    lock = NodeFolder(root).lock
    pid = holder_of(lock)
    identity = Identity.of(pid) if pid else None
    was_running = identity is not None and _has_open(identity, lock)
    stop_service("node", root)
    if identity is None or not was_running:
        return False
    stop([(identity, signal.SIGTERM)], STOP_WITHIN_S)
    return True


def _has_open(process: Identity, lock: Path) -> bool:
    """The node writes the pid itself, and must not make root end just any process."""
    for descriptor in strictpath.glob(Path(f"/proc/{process.pid}/fd"), "*"):
        with contextlib.suppress(OSError):  # closed meanwhile
            if os.path.samestat(descriptor.stat(), lock.lstat()):
                return True
    return False
