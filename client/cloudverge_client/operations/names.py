"""Names: lookup, create, link, unlink, rename."""

import stat
from collections.abc import Callable, Sequence
from typing import Final

from cloudverge_client.metadata.cache import UNKNOWN
from cloudverge_client.metadata.database import HAS_XATTRS
from cloudverge_client.metadata.virtualfolders import SNAPSHOTS, TRASH, snapshots_in
from cloudverge_client.metadata.workingset import NotLoaded
from cloudverge_client.operations.aclupdates import OWNER_ONLY, Inherited, bequeath, inherit
from cloudverge_client.operations.context import Core
from cloudverge_client.operations.filesystem import Caller
from cloudverge_client.operations.keeping import LastSaves, check_stored
from cloudverge_client.operations.nameless import must_outlive_name, pin_nameless, reap
from cloudverge_client.operations.openfiles import KNOWN
from cloudverge_protocol.errors import Code, Refused
from cloudverge_protocol.ids import NAME_MAX, ROOT_INODE, DentryId, InodeId
from cloudverge_protocol.inodes import Dentry, Inode
from cloudverge_protocol.moments import PRESENT_END
from cloudverge_protocol.operations import (
    RENAME_EXCHANGE,
    RENAME_NOREPLACE,
    Create,
    Link,
    Rename,
    Rmdir,
    Unlink,
)

_FLAGS: Final = RENAME_NOREPLACE | RENAME_EXCHANGE


class Names:
    """The calls that find, make and change names."""

    def __init__(self, core: Core) -> None:
        self.core = core
        self.emptying: dict[object, set[int]] = {}  # the folders that each running ``Removal`` has entered
        self._last_saves = LastSaves(core)

    async def lookup(self, parent: int, name: bytes) -> Inode:
        """The inode of a name."""
        return await self.core.retry(self._lookup, parent, name)

    def _lookup(self, parent: int, name: bytes) -> Inode:
        core = self.core
        core.check_readable(parent)
        entry = core.rows.name(parent, name)
        if type(entry) is Dentry:
            row = core.fresh_row(entry.ino)
            if row.parent != parent or entry.ino in core.leases.known.foreign:
                self._check_apart(row)
            return core.shown(row)
        if name == b"." or name == b"..":
            row = core.row(parent)
            return core.shown(row if name == b"." else core.above(row))
        if len(name) > NAME_MAX:
            raise Refused(Code.NAME_TOO_LONG, f"a name of {len(name)} bytes is too long")
        if entry is UNKNOWN:
            core.row(parent)
            raise NotLoaded(name=(parent, name))
        if name == SNAPSHOTS and core.shows_past and parent < PRESENT_END:
            return core.shown(core.fresh_row(snapshots_in(parent)))
        if parent == ROOT_INODE and core.shows_past and name == b".Trash-%d" % core.owners.uid:
            return core.shown(core.fresh_row(TRASH))
        raise Refused(Code.NOT_FOUND, "no such name")

    def _check_apart(self, row: Inode) -> None:
        """The lease of the folder does not cover this file. That of a sub-folder is needed only for what is in it."""
        if not row.is_dir:
            self.core.check_readable(row.ino)

    def _entry(self, parent: int, name: bytes) -> Dentry:
        """The dentry of a name that must exist."""
        entry = self._entry_or_none(parent, name)
        if entry is None:
            raise Refused(Code.NOT_FOUND, "no such name")
        return entry

    def _entry_or_none(self, parent: int, name: bytes) -> Dentry | None:
        entry = self.core.rows.name(parent, name)
        if entry is UNKNOWN:
            self.core.row(parent)
            raise NotLoaded(name=(parent, name))
        return entry  # type: ignore[return-value]

    # --- making ------------------------------------------------------------------------------------------

    async def mknod(self, parent: int, name: bytes, mode: int, rdev: int, ctx: Caller) -> Inode:
        """Create a file, fifo, socket or device."""
        return await self.make(parent, name, mode, ctx, rdev)

    async def mkdir(self, parent: int, name: bytes, mode: int, ctx: Caller) -> Inode:
        """Create a folder."""
        return await self.make(parent, name, stat.S_IFDIR | stat.S_IMODE(mode), ctx)

    async def symlink(self, parent: int, name: bytes, target: bytes, ctx: Caller) -> Inode:
        """Create a symlink."""
        return await self.make(parent, name, stat.S_IFLNK | 0o777, ctx, 0, target)

    async def make(
        self, parent: int, name: bytes, mode: int, ctx: Caller, rdev: int = 0, target: bytes = b""
    ) -> Inode:
        """Create an inode of any type, without a name if ``name`` is empty."""
        return await self.core.change(self._make, parent, name, mode, ctx, rdev, target)

    def _make(self, parent: int, name: bytes, mode: int, ctx: Caller, rdev: int, target: bytes) -> Inode:
        core = self.core
        core.check_writable(parent)
        core.shipper.check_room()
        core.ledger.quota.check_inode()
        if name and self._entry_or_none(parent, name) is not None:
            raise Refused(Code.EXISTS, "the name exists")
        mode, inherited = self._inherit(parent, mode, ctx.umask) if core.has_acls else (mode, None)
        ino, now_ns = InodeId(core.take_id()), core.clock_ns()
        op = Create(
            InodeId(parent),
            name,
            ino,
            DentryId(core.take_id() if name else 0),
            mode,
            ctx.uid,
            ctx.gid,
            now_ns,
            rdev,
            target,
        )
        core.ledger.accept(op, newborn=ino)
        if stat.S_ISDIR(mode):
            core.leases.made(ino)
        if inherited is not None:
            bequeath(core, ino, inherited, now_ns)
        return core.shown(core.row(ino))

    def _inherit(self, parent: int, mode: int, umask: int) -> tuple[int, Inherited | None]:
        try:
            return inherit(self.core, parent, mode, umask)
        except NotLoaded:
            if not self.core.rights.contact.is_away:
                raise
            # Saving must work offline. If the folder has attributes, one may be a list that keeps others out.
            node = self.core.rows.node(parent)
            if node is not None and node.known & HAS_XATTRS:
                mode &= OWNER_ONLY
            return mode & ~umask, None

    async def link(self, ino: int, new_parent: int, new_name: bytes) -> Inode:
        """Give a file another name."""
        return await self.core.change(self._link, ino, new_parent, new_name)

    def _link(self, ino: int, parent: int, name: bytes) -> Inode:
        core = self.core
        core.check_writable(parent, ino)
        if self._entry_or_none(parent, name) is not None:
            raise Refused(Code.EXISTS, "the name exists")
        if not core.row(ino).nlink and not core.handles.may_link(ino):
            raise Refused(Code.NOT_FOUND, "the file has been removed")
        op = Link(InodeId(ino), InodeId(parent), name, DentryId(core.take_id()), core.clock_ns())
        core.ledger.accept(op, sources=self._sources(ino))
        core.handles.allow_link(ino, allowed=False)
        return core.shown(core.row(ino))

    def _sources(self, *inos: int) -> tuple[int, ...]:
        """The dirty files of ``inos``. Their bytes are also saved locally, so that a crash cannot lose them."""
        for ino in filter(None, inos):
            self.core.aside.check_whole(ino)
        content = self.core.content
        dirty = tuple(ino for ino in inos if ino and content.is_dirty(InodeId(ino)))
        for ino in dirty:
            content.save_locally(InodeId(ino))
        return dirty

    # --- removing ----------------------------------------------------------------------------------------

    async def unlink(self, parent: int, name: bytes, *, trashed: bool = False) -> None:
        """Delete a name, except that of a folder. ``trashed``: see ``operations.Unlink``."""
        is_saved = not trashed and await self._last_saves.store(parent, name)
        return await self.core.change(self._unlink, parent, name, trashed, is_saved)

    def _unlink(self, parent: int, name: bytes, trashed: bool, is_saved: bool = False) -> None:
        core = self.core
        core.check_writable(parent)
        ino = self._entry(parent, name).ino
        core.check_writable(parent, ino)
        if trashed:
            check_stored(core, ino)
        keep = must_outlive_name(core, ino)
        core.ledger.accept(Unlink(InodeId(parent), name, ino, keep, core.clock_ns(), trashed or is_saved))
        pin_nameless(core, ino)

    async def rmdir(self, parent: int, name: bytes, *, trashed: bool = False) -> None:
        """Delete an empty folder."""
        return await self.core.change(self._rmdir, parent, name, trashed)

    def _rmdir(self, parent: int, name: bytes, trashed: bool) -> None:
        core = self.core
        core.check_writable(parent)
        if name == b"." or name == b"..":
            raise Refused(Code.INVALID if name == b"." else Code.NOT_EMPTY, "this name cannot be deleted")
        ino = self._entry(parent, name).ino
        core.check_writable(parent, ino)
        keep = must_outlive_name(core, ino)
        core.ledger.accept(Rmdir(InodeId(parent), name, ino, keep, core.clock_ns(), trashed))
        pin_nameless(core, ino)

    async def remove(self, parent: int, name: bytes, check: Callable[[], None], *, trashed: bool) -> None:
        """Delete a file or an empty folder, unless ``check`` raises in the same step."""

        def attempt() -> None:
            self.core.check_writable(parent)
            check()
            is_dir = self.core.row(self._entry(parent, name).ino).is_dir
            (self._rmdir if is_dir else self._unlink)(parent, name, trashed)

        await self.core.change(attempt)

    def leads_to(self, parent: int, name: bytes, ino: int) -> bool:
        """Whether this name is that of this inode. A part of an attempt."""
        entry = self._entry_or_none(parent, name)
        return entry is not None and entry.ino == ino

    async def forget(self, pairs: Sequence[tuple[int, int]]) -> None:
        """The kernel has dropped these inodes. Only those without a name matter here."""
        gone = [ino for ino, _ in pairs if self.core.handles.unpin(ino, KNOWN)]
        if gone:
            await self.core.gate.passed()
            for ino in gone:
                reap(self.core, ino)

    # --- renaming ----------------------------------------------------------------------------------------

    async def rename(
        self, parent: int, name: bytes, new_parent: int, new_name: bytes, flags: int, *, trashed: bool = False
    ) -> None:
        """Move a name; flags as in renameat2(2). ``trashed``: the history keeps a file that this replaces."""
        return await self.core.change(self._rename, parent, name, new_parent, new_name, flags, trashed)

    async def rename_with_whiteout(
        self, parent: int, name: bytes, new_parent: int, new_name: bytes, flags: int, ctx: Caller
    ) -> None:
        """Rename, and create a whiteout (the character device 0:0) at the old name. ``flags``: the other flags.

        These are two ordinary operations, which all releases of servers and mounts know. No program on this mount sees
        the state between them.
        """
        return await self.core.change(
            self._rename_with_whiteout, parent, name, new_parent, new_name, flags, ctx
        )

    def _rename_with_whiteout(
        self, parent: int, name: bytes, new_parent: int, new_name: bytes, flags: int, ctx: Caller
    ) -> None:
        core = self.core
        if flags & RENAME_EXCHANGE:
            raise Refused(Code.INVALID, "an exchange cannot leave a whiteout")
        # All that makes ``change`` try again must come before the rename.
        core.check_writable(parent, new_parent)
        core.ledger.quota.check_inode()
        ino, dentry = InodeId(core.take_id()), DentryId(core.take_id())
        self._rename(parent, name, new_parent, new_name, flags)
        if self._entry_or_none(parent, name) is None:  # two names of one file both stay
            op = Create(
                InodeId(parent), name, ino, dentry, stat.S_IFCHR, ctx.uid, ctx.gid, core.clock_ns(), 0, b""
            )
            core.ledger.accept(op, newborn=ino)

    async def replace(
        self, parent: int, name: bytes, new_name: bytes, check: Callable[[Inode | None], None]
    ) -> None:
        """Rename in a folder, unless ``check`` raises for the file with the new name, which cannot change now."""
        return await self.core.change(self._replace, parent, name, new_name, check)

    def _replace(
        self, parent: int, name: bytes, new_name: bytes, check: Callable[[Inode | None], None]
    ) -> None:
        there = self._entry_or_none(parent, new_name)
        self.core.check_writable(parent, *(() if there is None else (there.ino,)))
        check(None if there is None else self.core.shown(self.core.row(there.ino)))
        self._rename(parent, name, parent, new_name, 0, trashed=True)

    def _check_chain(self, place: int) -> None:
        """All folders above the new place of a folder must be readable, so that it cannot get into itself."""
        while place not in (ROOT_INODE, 0):
            self.core.check_readable(place)
            place = self.core.row(place).parent

    def _rename(
        self, parent: int, name: bytes, new_parent: int, new_name: bytes, flags: int, trashed: bool = False
    ) -> None:
        core = self.core
        core.check_writable(parent, new_parent)
        if flags & ~_FLAGS:
            raise Refused(Code.INVALID, f"rename flags {flags} are not supported")
        ino = self._entry(parent, name).ino
        there = self._entry_or_none(new_parent, new_name)
        target = InodeId(0) if there is None else there.ino
        core.check_writable(parent, new_parent, ino, *((target,) if target else ()))
        if parent != new_parent and core.row(ino).is_dir:
            self._check_chain(new_parent)
            core.moved_until = core.ledger.outbox.pushed + len(core.holding) + 1
        if target == ino:
            if flags & RENAME_NOREPLACE:
                raise Refused(Code.EXISTS, "the new name exists")
            return
        if trashed and target:
            check_stored(core, target)
        self._last_saves.renaming(parent, name)
        self._last_saves.renaming(new_parent, new_name)
        exchange = bool(flags & RENAME_EXCHANGE)
        op = Rename(
            InodeId(parent),
            name,
            InodeId(new_parent),
            new_name,
            ino,
            target,
            flags,
            bool(target) and must_outlive_name(core, target),
            DentryId(core.take_id()),
            DentryId(core.take_id() if exchange else 0),
            core.clock_ns(),
            trashed,
        )
        core.ledger.accept(op, sources=self._sources(ino, target if exchange else 0))
        core.pages.drop(parent)
        core.pages.drop(new_parent)
        if target:
            pin_nameless(core, target)

    # --- attempts, for callers of ``Core.change`` that check a condition in the same step ------------------

    def try_link(self, ino: int, parent: int, name: bytes) -> Inode:
        """See ``link``."""
        return self._link(ino, parent, name)

    def try_trash(self, parent: int, name: bytes) -> None:
        """See ``unlink``. The history keeps the file."""
        self._unlink(parent, name, True)

    def try_move(self, parent: int, name: bytes, new_parent: int, new_name: bytes, flags: int) -> None:
        """See ``rename``. The history keeps what it replaces."""
        self._rename(parent, name, new_parent, new_name, flags, True)
