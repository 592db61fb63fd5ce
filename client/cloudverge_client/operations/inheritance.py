"""The attributes that a new file takes over from the file that it replaces: owner, mode, extended attributes, ACL.

The stored attributes are copied, even if this mount shows the same owner for all files, or does not enforce access
control lists.
"""

import stat
from collections.abc import Iterator, Mapping
from typing import Final, NamedTuple

from cloudverge_client.journal.accept import Ledger
from cloudverge_client.operations.inodeview import InodeView
from cloudverge_protocol.ids import InodeId
from cloudverge_protocol.operations import Operation, Removexattr, Setattr, Setxattr

CAPABILITY: Final = b"security.capability"


class Traits(NamedTuple):
    """The attributes that one inode can pass on. ``mode`` has only the permission bits."""

    mode: int
    uid: int
    gid: int
    xattrs: Mapping[bytes, bytes]

    def unprivileged(self) -> Traits:
        """These traits without setuid, setgid and capabilities, which a write removes from a file."""
        cleared = stat.S_ISUID | (stat.S_ISGID if self.mode & stat.S_IXGRP else 0)
        xattrs = {name: value for name, value in self.xattrs.items() if name != CAPABILITY}
        return Traits(self.mode & ~cleared, self.uid, self.gid, xattrs)


def traits_of(ledger: Ledger, view: InodeView, ino: int) -> Traits:
    """Read the attributes of an inode. Run it through ``Runner.retry``, because rows may be missing."""
    row = view.row(ino)
    xattrs = dict(ledger.local.xattrs(InodeId(ino)))
    return Traits(stat.S_IMODE(view.shown(row).mode), row.uid, row.gid, xattrs)


def changes_to(ino: InodeId, had: Traits, wanted: Traits, now_ns: int) -> Iterator[Operation]:
    """The operations that give an inode the ``wanted`` attributes. Pure. The mode is set after the ACL."""
    for name in had.xattrs.keys() - wanted.xattrs.keys():
        yield Removexattr(ino, name, now_ns)
    for name, value in wanted.xattrs.items():
        if had.xattrs.get(name) != value:
            yield Setxattr(ino, name, value, 0, now_ns)
    if had[:3] != wanted[:3]:
        yield Setattr(ino, now_ns, wanted.mode, wanted.uid, wanted.gid)


def inherit_attributes(
    ledger: Ledger, view: InodeView, old: int, new: int, *, has_new_contents: bool = False
) -> None:
    """Give ``new`` exactly the attributes of ``old``, except its times. Run it through ``Runner.change``.

    ``new`` has no name yet, or the caller holds its lease. With ``has_new_contents``, setuid, setgid and capabilities
    are left out, as after a write.
    """
    had, wanted = traits_of(ledger, view, new), traits_of(ledger, view, old)
    if has_new_contents:
        wanted = wanted.unprivileged()
    for op in changes_to(InodeId(new), had, wanted, ledger.clock_ns()):
        ledger.accept(op)
