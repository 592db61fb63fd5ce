"""Inodes without a name: kept for as long as something needs them, and then reaped.

An inode that loses its last name stays while it is open, while the kernel knows it, and while an operation waits for
its bytes. ``openfiles`` counts these reasons.
"""

from collections.abc import Iterable

from cloudverge_client.operations.context import Core
from cloudverge_client.operations.openfiles import KNOWN, WAITED
from cloudverge_protocol.errors import CloudVergeError
from cloudverge_protocol.ids import InodeId
from cloudverge_protocol.operations import Reap


def must_outlive_name(core: Core, ino: int) -> bool:
    """Whether this inode must stay when it loses its last name."""
    return core.kernel_forgets or core.handles.keeps(ino) or core.holding.waits_for(ino)


def pin_nameless(core: Core, ino: int) -> None:
    """If this inode has no name now, keep it for as long as it is needed."""
    if ino in core.rows.orphans:
        if core.kernel_forgets:
            core.handles.pin(ino, KNOWN)
        if core.holding.waits_for(ino):
            core.handles.pin(ino, WAITED)


def reap(core: Core, ino: int) -> None:
    """Nothing needs this inode any more: delete it if it has no name."""
    if ino in core.rows.orphans:
        try:
            core.ledger.accept(Reap(InodeId(ino)))
        except CloudVergeError:
            pass  # the metaserver reaps it when this incarnation is closed


def deleted_elsewhere(core: Core, inos: Iterable[int]) -> None:
    """Other mounts have changed these inodes. Keep those that they have deleted while they are open here."""
    for ino in inos:
        node = core.rows.node_in_memory(ino)
        if node is not None and node.row is not None and not node.row.nlink and core.handles.must_reap(ino):
            core.rows.add_orphan(ino)
            if core.handles.keeps(ino):
                pin_nameless(core, ino)
            else:
                reap(core, ino)


def freed(core: Core, ino: int) -> None:
    """No operation waits for the bytes of this inode any more."""
    gone = core.handles.unpin(ino, WAITED)
    if gone:
        reap(core, gone)
