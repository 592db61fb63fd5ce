"""Extended attributes. Two of them are access control lists (see ``aclupdates``).

If the kernel does not enforce these lists, they are refused with EOPNOTSUPP and not listed. Copy programs depend on
this: after they have set a list, they do not set the mode. Lists that another mount has stored are not changed.
"""

from collections.abc import Awaitable, Callable, Mapping, Sequence
from typing import Final

from cloudverge_client.metadata.database import HAS_XATTRS, XATTRS
from cloudverge_client.operations.acl import ACCESS, DEFAULT
from cloudverge_client.operations.aclupdates import remove_list, set_list, shown_list
from cloudverge_client.operations.attributes import with_folder
from cloudverge_client.operations.context import Core
from cloudverge_protocol.attributelimit import weight_of
from cloudverge_protocol.errors import Code, Refused
from cloudverge_protocol.ids import XATTR_VALUE_MAX, InodeId
from cloudverge_protocol.operations import Removexattr, Setxattr

LISTS: Final = (ACCESS, DEFAULT)


class Xattrs:
    """The calls on extended attributes."""

    def __init__(self, core: Core) -> None:
        self.core = core
        self._computed: dict[bytes, Callable[[int], Awaitable[bytes]]] = {}

    def offer(self, name: bytes, value_of: Callable[[int], Awaitable[bytes]]) -> None:
        """Add an attribute that this device computes. It is neither listed nor stored, so that no copy takes it."""
        self._computed[name] = value_of

    async def getxattr(self, ino: int, name: bytes) -> bytes:
        """A value. Raises Refused(NO_ATTR) if it does not exist."""
        if name in self._computed:
            return await self._computed[name](ino)
        self._check_enforced(name)
        node = self.core.rows.node(ino)
        if node is not None and node.known & (XATTRS | HAS_XATTRS) == XATTRS:
            raise Refused(Code.NO_ATTR, "no such attribute")
        return await self.core.retry(self._value, ino, name)

    def _value(self, ino: int, name: bytes) -> bytes:
        value = self._values(ino).get(name)
        if value is None:
            raise Refused(Code.NO_ATTR, "no such attribute")
        return shown_list(self.core, ino, value) if name == ACCESS else value

    async def listxattr(self, ino: int) -> Sequence[bytes]:
        """All names."""
        names = await self.core.retry(self._values, ino)
        return [
            name for name in names if (self.core.has_acls or name not in LISTS) and name not in self._computed
        ]

    def _values(self, ino: int) -> Mapping[bytes, bytes]:
        self.core.row(ino)
        return self.core.ledger.local.xattrs(InodeId(ino))

    def _check_enforced(self, name: bytes) -> None:
        if name in self._computed:
            raise Refused(Code.NOT_PERMITTED, "this attribute only shows a state, and cannot be changed")
        if not self.core.has_acls and name in LISTS:
            raise Refused(Code.NOT_SUPPORTED, "this mount does not enforce access control lists")

    async def setxattr(
        self, ino: int, name: bytes, value: bytes, flags: int, kill_sgid: bool = False
    ) -> None:
        """Set a value. ``kill_sgid``: an access list also clears setgid in the mode."""
        self._check_enforced(name)
        await self.core.change(self._setxattr, ino, name, value, flags, kill_sgid)

    def _setxattr(self, ino: int, name: bytes, value: bytes, flags: int, kill_sgid: bool) -> None:
        core = self.core
        core.check_writable(*with_folder(core, ino))
        values, quota = self._values(ino), core.ledger.quota
        before, after = weight_of(values), weight_of({**values, name: value})
        if len(value) <= XATTR_VALUE_MAX:  # else the rule has the better error
            quota.check_attributes(before, after)
        if after > before:
            core.shipper.check_room()
        if name in LISTS:
            set_list(core, ino, name, value, flags, kill_sgid)
        else:
            core.ledger.accept(Setxattr(InodeId(ino), name, value, flags, core.clock_ns()))
        quota.attribute_bytes += max(0, after - before)

    async def removexattr(self, ino: int, name: bytes) -> None:
        """Remove a value."""
        self._check_enforced(name)
        await self.core.change(self._removexattr, ino, name)

    def _removexattr(self, ino: int, name: bytes) -> None:
        core = self.core
        core.check_writable(*with_folder(core, ino))
        if name in LISTS:
            return remove_list(core, ino, name)
        core.ledger.accept(Removexattr(InodeId(ino), name, core.clock_ns()))
