"""Extended attributes. Two of them are access control lists (see ``aclupdates``).

If the kernel does not enforce these lists, they are refused with EOPNOTSUPP and not listed. Copy programs need this
refusal: if setting a list succeeds, they do not set the mode. Lists that another mount has stored are not changed.
"""

from collections.abc import Awaitable, Callable, Mapping, Sequence
from typing import Final

from cloudverge_client.journal.accept import Ledger
from cloudverge_client.journal.sender import Shipper
from cloudverge_client.metadata.database import HAS_XATTRS, XATTRS
from cloudverge_client.operations.acl import ACCESS, DEFAULT
from cloudverge_client.operations.aclupdates import AccessLists
from cloudverge_client.operations.inodeview import InodeView
from cloudverge_client.operations.leaseguard import LeaseGuard
from cloudverge_client.operations.runner import Runner
from cloudverge_protocol.attributelimit import weight_of
from cloudverge_protocol.errors import Code, Refused
from cloudverge_protocol.ids import XATTR_VALUE_MAX, InodeId
from cloudverge_protocol.operations import Removexattr, Setxattr

LISTS: Final = (ACCESS, DEFAULT)


class Xattrs:
    """The calls on extended attributes."""

    def __init__(
        self,
        ledger: Ledger,
        runner: Runner,
        view: InodeView,
        guard: LeaseGuard,
        shipper: Shipper,
        acls: AccessLists,
    ) -> None:
        self._ledger, self._runner, self._view, self._guard = ledger, runner, view, guard
        self._shipper, self._acls = shipper, acls
        self._computed: dict[bytes, Callable[[int], Awaitable[bytes]]] = {}

    def offer(self, name: bytes, value_of: Callable[[int], Awaitable[bytes]]) -> None:
        """Add an attribute that this device computes. It is neither listed nor stored, so that cp does not copy it."""
        self._computed[name] = value_of

    async def getxattr(self, ino: int, name: bytes) -> bytes:
        """A value. Raises Refused(NO_ATTR) if it does not exist."""
        if name in self._computed:
            return await self._computed[name](ino)
        if name in LISTS:
            self._check_enforced(name)
        node = self._ledger.rows.node(ino)
        if node is not None and node.known & (XATTRS | HAS_XATTRS) == XATTRS:
            raise Refused(Code.NO_ATTR, "no such attribute")
        return await self._runner.retry(self._value, ino, name)

    def _value(self, ino: int, name: bytes) -> bytes:
        value = self._values(ino).get(name)
        if value is None:
            raise Refused(Code.NO_ATTR, "no such attribute")
        return self._acls.shown_list(ino, value) if name == ACCESS else value

    async def listxattr(self, ino: int) -> Sequence[bytes]:
        """All names."""
        names = await self._runner.retry(self._values, ino)
        return [
            name
            for name in names
            if (self._acls.is_enforced or name not in LISTS) and name not in self._computed
        ]

    def _values(self, ino: int) -> Mapping[bytes, bytes]:
        self._view.row(ino)
        return self._ledger.local.xattrs(InodeId(ino))

    def _check_enforced(self, name: bytes) -> None:
        if name in self._computed:
            raise Refused(Code.NOT_PERMITTED, "this attribute only shows a state, and cannot be changed")
        if not self._acls.is_enforced and name in LISTS:
            raise Refused(Code.NOT_SUPPORTED, "this mount does not enforce access control lists")

    async def setxattr(
        self, ino: int, name: bytes, value: bytes, flags: int, kill_sgid: bool = False
    ) -> None:
        """Set a value. ``kill_sgid``: an access list also clears setgid in the mode."""
        self._check_enforced(name)
        await self._runner.change(self._setxattr, ino, name, value, flags, kill_sgid)

    def _setxattr(self, ino: int, name: bytes, value: bytes, flags: int, kill_sgid: bool) -> None:
        self._guard.check_writable(*self._view.with_folder(ino))
        values, quota = self._values(ino), self._ledger.quota
        before, after = weight_of(values), weight_of({**values, name: value})
        # A value above the size limit skips the quota check. It is refused below, with an error that names the real
        # cause.
        if len(value) <= XATTR_VALUE_MAX:
            quota.check_attributes(before, after)
        if after > before:
            self._shipper.check_room()
        if name in LISTS:
            self._acls.set_list(ino, name, value, flags, kill_sgid)
        else:
            self._ledger.accept(Setxattr(InodeId(ino), name, value, flags, self._ledger.clock_ns()))
        quota.attribute_bytes += max(0, after - before)

    async def removexattr(self, ino: int, name: bytes) -> None:
        """Remove a value."""
        self._check_enforced(name)
        await self._runner.change(self._removexattr, ino, name)

    def _removexattr(self, ino: int, name: bytes) -> None:
        self._guard.check_writable(*self._view.with_folder(ino))
        if name in LISTS:
            return self._acls.remove_list(ino, name)
        self._ledger.accept(Removexattr(InodeId(ino), name, self._ledger.clock_ns()))
