"""Stores access control lists (acl(5)) as extended attributes, keeps them consistent with modes, and passes them on.

If the kernel has agreed to check permissions by these lists (FUSE_POSIX_ACL), ``is_enforced`` is set, and the kernel
leaves umasks to us (FUSE_DONT_MASK). Mounts without this agreement neither show nor accept lists (see ``xattrs``). A
chmod there still updates the stored list. Otherwise it would take no permission away on the mounts that enforce lists.

No operation sets the list and the mode together. So after a crash, or after a chmod on a device that was offline, they
can disagree. Then the mode counts (``shown_list``). The steps of one change are ordered so that no state in between
gives a user other than the owner a permission that this user has neither before nor after the change. For the owner,
the kernel uses the mode. For all others it uses the list, if there is one and the group bits of the mode are not 0, and
otherwise the mode. Therefore:

- If a list is set or removed together with a change of the mode, only the owner has permissions in between.
- A new file with a list has only the owner's permissions until the list is set. This takes three operations instead of
  one if the default list of the folder names a user or a group.

Example: Ann lets Bob write report.odt, which has the mode 640. The mode becomes 660, because its group bits show the
list's mask. Without the list, that mode would let the whole group write. So the mount sets the mode 600, then the list,
and then 660.

A folder without a default list must not slow down the creation of files. Its attributes are read only if its row says
that it may have some. For a folder that has appeared in a listing, the mount knows that without asking the metaserver.
"""

import stat
from typing import Final, NamedTuple

from cloudverge_client.journal.accept import Ledger
from cloudverge_client.metadata.database import HAS_XATTRS, XATTRS
from cloudverge_client.operations.acl import (
    ACCESS,
    DEFAULT,
    PERMISSIONS,
    Acl,
    after_chmod,
    at_birth,
    format_acl,
    is_extended,
    mode_of,
    parse_acl,
)
from cloudverge_client.operations.inodeview import InodeView
from cloudverge_protocol.errors import Code, Denied, Refused
from cloudverge_protocol.ids import InodeId
from cloudverge_protocol.operations import Removexattr, Setattr, Setxattr

OWNER_ONLY: Final = ~0o077
SPECIAL: Final = stat.S_ISUID | stat.S_ISGID | stat.S_ISVTX


class Inherited(NamedTuple):
    """The extended attributes that a new inode inherits, and the permission bits to set after them, if any."""

    attributes: tuple[tuple[bytes, bytes], ...]
    permissions: int | None


class AccessLists:
    """Reads and changes access control lists. The methods run inside attempts: see ``runner``."""

    def __init__(self, ledger: Ledger, view: InodeView) -> None:
        self._ledger, self._view = ledger, view
        self.is_enforced = False

    def _list(self, ino: int, name: bytes) -> Acl | None:
        """The access list or default list of an inode. None if it has none, or an invalid one."""
        node = self._ledger.rows.node(ino)
        if node is not None and node.known & (XATTRS | HAS_XATTRS) == XATTRS:
            return None
        value = self._ledger.local.xattrs(InodeId(ino)).get(name)
        try:
            return None if value is None else parse_acl(value)
        except Refused:
            return None

    def shown_list(self, ino: int, stored: bytes) -> bytes:
        """The value of an access list, in agreement with the mode."""
        acl = self._list(ino, ACCESS)
        return stored if acl is None else format_acl(after_chmod(acl, self._view.row(ino).mode))

    def inherit(self, parent: int, mode: int, umask: int) -> tuple[int, Inherited | None]:
        """The mode for a new file or folder, and the lists to ``bequeath`` to it afterwards."""
        if stat.S_ISLNK(mode):
            return mode, None
        default = self._list(parent, DEFAULT)
        if default is None:
            return mode & ~umask, None
        access = at_birth(default, mode)
        full = (mode & ~PERMISSIONS) | mode_of(access)
        attributes: tuple[tuple[bytes, bytes], ...] = (
            ((DEFAULT, format_acl(default)),) if stat.S_ISDIR(mode) else ()
        )
        if not is_extended(access):
            return full, Inherited(attributes, None)
        attributes = (*attributes, (ACCESS, format_acl(access)))
        return full & OWNER_ONLY, Inherited(attributes, full & PERMISSIONS)

    def bequeath(self, ino: int, inherited: Inherited, now_ns: int) -> None:
        """Set the inherited lists and permissions of a new file or folder."""
        for name, value in inherited.attributes:
            self._ledger.accept(Setxattr(InodeId(ino), name, value, 0, now_ns))
        if inherited.permissions is not None:
            mode = (self._view.row(ino).mode & SPECIAL) | inherited.permissions
            self._ledger.accept(Setattr(InodeId(ino), now_ns, mode))

    def before_chmod(self, ino: int, mode: int, now_ns: int) -> None:
        """Update the access list before the mode is set."""
        acl = self._list(ino, ACCESS)
        if acl is not None and (changed := after_chmod(acl, mode)) != acl:
            self._ledger.accept(Setxattr(InodeId(ino), ACCESS, format_acl(changed), 0, now_ns))

    def set_list(self, ino: int, name: bytes, value: bytes, flags: int, kill_sgid: bool) -> None:
        """Set a list. An access list also sets the mode, and is not stored if the mode expresses all of it.

        Raises Refused(INVALID) for an invalid value, Refused(NOT_SUPPORTED) for a symlink, Denied(FORBIDDEN) for a
        default list of anything but a folder.
        """
        row = self._view.shown(self._view.row(ino))
        if stat.S_ISLNK(row.mode):
            raise Refused(Code.NOT_SUPPORTED, f"inode {ino} is a symlink, which has no access control list")
        if name == DEFAULT and not row.is_dir:
            raise Denied(Code.FORBIDDEN, f"inode {ino} is not a folder, so it cannot have a default list")
        acl = parse_acl(value)
        if name == DEFAULT:
            self._ledger.accept(Setxattr(InodeId(ino), name, format_acl(acl), flags, self._ledger.clock_ns()))
        else:
            mode = (row.mode & SPECIAL) | mode_of(acl)
            self._set_access(ino, acl, flags, mode & ~stat.S_ISGID if kill_sgid else mode)

    def _set_access(self, ino: int, acl: Acl, flags: int, mode: int) -> None:
        accept, now_ns = self._ledger.accept, self._ledger.clock_ns()
        has_one = ACCESS in self._ledger.local.xattrs(InodeId(ino))
        if (has_one or is_extended(acl)) and (self._view.row(ino).mode ^ mode) & ~OWNER_ONLY:
            accept(Setattr(InodeId(ino), now_ns, mode & OWNER_ONLY))
        if is_extended(acl):
            accept(Setxattr(InodeId(ino), ACCESS, format_acl(acl), flags, now_ns))
        elif has_one:
            accept(Removexattr(InodeId(ino), ACCESS, now_ns))
        accept(Setattr(InodeId(ino), now_ns, mode))

    def remove_list(self, ino: int, name: bytes) -> None:
        """Remove a list, if there is one. The mode stays the same, so the group gets the permissions of the mask.

        ``setfacl -b`` does not remove the access list in this way. It calls ``set_list`` with a list without named
        users and groups.
        """
        if name in self._ledger.local.xattrs(InodeId(ino)):
            self._ledger.accept(Removexattr(InodeId(ino), name, self._ledger.clock_ns()))
