"""Compares a file of the past with a present one, without reading their bytes."""

import stat

from cloudverge_client.filedata.interface import FileData
from cloudverge_client.journal.accept import Ledger
from cloudverge_client.operations.inheritance import traits_of
from cloudverge_client.operations.inodeview import InodeView
from cloudverge_protocol.inodes import Inode


def _special(row: Inode) -> tuple[int, bytes, int]:
    return stat.S_IFMT(row.mode), row.target, row.rdev


def same_contents(ledger: Ledger, content: FileData, then: Inode, now: Inode) -> bool:
    """Whether two files have the same bytes or target. An attempt for ``Runner.retry``."""
    if not (then.is_file and now.is_file):
        return _special(then) == _special(now)
    if then.size != now.size or content.is_dirty(now.ino) or ledger.is_marked(now.ino):
        return False
    local = ledger.local
    regions = {*local.regions(then.ino), *local.regions(now.ino)}
    return all(
        tuple(local.extents(then.ino, each)) == tuple(local.extents(now.ino, each)) for each in regions
    )


def same_attributes(ledger: Ledger, view: InodeView, then: Inode, now: Inode) -> bool:
    """Whether mode, owner, mtime and extended attributes are equal. An attempt for ``Runner.retry``."""
    return then.mtime_ns == now.mtime_ns and traits_of(ledger, view, then.ino) == traits_of(
        ledger, view, now.ino
    )


def same_state(ledger: Ledger, view: InodeView, content: FileData, then: Inode, now: Inode) -> bool:
    """Whether contents and attributes are equal. An attempt for ``Runner.retry``."""
    return same_attributes(ledger, view, then, now) and same_contents(ledger, content, then, now)
