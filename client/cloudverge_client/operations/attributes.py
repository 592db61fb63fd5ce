"""Attributes: getattr, setattr, truncate, readlink, access, statfs."""

import os
import stat
from pathlib import Path
from typing import Final

from msgspec.structs import replace

from cloudverge_client.journal.unsavedattributes import Pending
from cloudverge_client.operations.aclupdates import before_chmod
from cloudverge_client.operations.context import Core, NotStored
from cloudverge_client.operations.filesystem import Caller, SetattrRequest, Statfs
from cloudverge_protocol.errors import Code, Refused
from cloudverge_protocol.ids import FILE_BYTES_MAX, InodeId
from cloudverge_protocol.inodes import Inode
from cloudverge_protocol.operations import Setattr, Truncate

GROUP_RUN: Final = stat.S_ISGID | stat.S_IXGRP
BLOCK_BYTES: Final = 4096
INODES_WITHOUT_QUOTA: Final = 1 << 32
_NOTHING: Final = SetattrRequest()
ANY_X: Final = stat.S_IXUSR | stat.S_IXGRP | stat.S_IXOTH


def without_setid(mode: int, keeps_setgid: bool) -> int | None:
    """The permission bits after a write by a user other than root, without setuid and setgid; None: no change.

    ``keeps_setgid``: see ``may_keep_setgid``.
    """
    kept = mode & 0o7777 & ~stat.S_ISUID
    if mode & stat.S_IXGRP or not keeps_setgid:
        kept &= ~stat.S_ISGID
    return None if kept == mode & 0o7777 else kept


def may_keep_setgid(row: Inode, ctx: Caller) -> bool:
    """Whether setgid survives a change by this caller, for a file that its group may not execute.

    As on local file systems, it does for root and for members of the file's group. FUSE names only one group of a
    caller, but /proc lists all.
    """
    if row.mode & GROUP_RUN != stat.S_ISGID:
        return False
    if ctx.uid == 0 or ctx.gid == row.gid:
        return True
    try:
        status = Path(f"/proc/{ctx.pid}/status").read_text(errors="replace")
    except OSError:  # the process has ended, or is in another pid namespace
        return False
    groups = next((line for line in status.splitlines() if line.startswith("Groups:")), "")
    return str(row.gid) in groups.split()[1:]


class Attributes:
    """The calls that read and change attributes."""

    def __init__(self, core: Core) -> None:
        self.core = core

    async def getattr(self, ino: int) -> Inode:
        """The inode as programs see it."""
        core = self.core
        return core.shown(await core.retry(core.fresh_row, ino))

    async def readlink(self, ino: int) -> bytes:
        """The target of a symlink."""
        row = await self.core.retry(self.core.row, ino)
        if not stat.S_ISLNK(row.mode):
            raise Refused(Code.INVALID, f"inode {ino} is not a symlink")
        return row.target

    async def access(self, ino: int, mode: int, ctx: Caller) -> bool:
        """access(2) for root, which may not execute a file without any x bit. The kernel checks other users itself."""
        if not mode & os.X_OK:
            return True
        row = await self.core.retry(self.core.row, ino)
        return row.is_dir or bool(self.core.shown(row).mode & ANY_X)

    async def statfs(self) -> Statfs:
        """The free space, as df shows it."""
        quota = self.core.ledger.quota
        blocks_free = quota.free_bytes // BLOCK_BYTES
        blocks = blocks_free + -(-quota.used_bytes // BLOCK_BYTES)
        inodes = quota.inodes_max or INODES_WITHOUT_QUOTA
        return Statfs(BLOCK_BYTES, blocks, blocks_free, inodes, max(0, inodes - quota.used_inodes))

    async def setattr(self, ino: int, changes: SetattrRequest, ctx: Caller) -> Inode:
        """chmod, chown, truncate, utimensat."""
        core = self.core
        if changes.size is not None:
            await core.change(self._truncate, ino, changes, ctx)
            written = core.handles.file(changes.fh).ino if changes.fh else ino
            changes = changes._replace(size=None, mode=None, fh=0)
            if written != ino:
                return replace(core.shown(core.row(written)), ino=InodeId(ino))
            if changes == _NOTHING:
                return core.shown(core.row(ino))
        return await core.change(self._set, ino, changes, ctx)

    def _truncate(self, ino: int, changes: SetattrRequest, ctx: Caller) -> None:
        assert changes.size is not None
        if changes.fh:
            handle = self.core.handles.file(changes.fh)
            handle.check_unfenced()
            ino = handle.ino  # it may be a conflict copy
        truncate(self.core, ino, changes.size, self._mode_after(ino, changes, ctx))

    def _set(self, ino: int, changes: SetattrRequest, ctx: Caller) -> Inode:
        if (changes.uid, changes.gid) != (None, None):
            changes = changes._replace(mode=self._mode_after(ino, changes, ctx))
        return set_attributes(self.core, ino, changes)

    def _mode_after(self, ino: int, changes: SetattrRequest, ctx: Caller) -> int | None:
        """The file's mode after a chown, or after a truncation by a user other than root; None: no change.

        Some kernels send a mode, too, from which they have removed setuid but not always setgid.
        """
        row = self.core.shown(self.core.row(ino))
        given_away = changes.uid is not None or changes.gid is not None
        if row.is_dir or not (given_away or ctx.uid):
            return changes.mode
        mode = row.mode if changes.mode is None else changes.mode
        kept = without_setid(mode, may_keep_setgid(row, ctx))
        return changes.mode if kept is None else kept


def with_folder(core: Core, ino: int) -> tuple[int, ...]:
    """An inode and, if it is a folder, the one above, in which other mounts look up its attributes."""
    row = core.row(ino)
    return (ino, row.parent) if row.is_dir else (ino,)


def set_attributes(core: Core, ino: int, changes: SetattrRequest) -> Inode:
    """An attempt to change attributes, all but the size. See ``Core.change``."""
    core.check_writable(*with_folder(core, ino))
    now_ns = core.clock_ns()
    if changes.mode is not None:
        before_chmod(core, ino, changes.mode, now_ns)
    op = Setattr(
        InodeId(ino),
        now_ns,
        changes.mode,
        changes.uid,
        changes.gid,
        changes.atime_ns,
        changes.mtime_ns,
    )
    core.ledger.accept(op)
    return core.shown(core.row(ino))


def truncate(core: Core, ino: int, size: int, mode: int | None) -> None:
    """An attempt to set the size. See ``Core.wants_stored`` for bytes that a waiting rename or link needs."""
    core.check_writable(ino)
    row, pending = core.row(ino), core.pendings.get(ino)
    if not row.is_file:
        raise Refused(Code.IS_DIR if row.is_dir else Code.INVALID, f"inode {ino} is not a regular file")
    if not 0 <= size <= FILE_BYTES_MAX:
        raise Refused(Code.FILE_TOO_BIG if size > 0 else Code.INVALID, f"{size} bytes")
    shown_size = row.size if pending is None else pending.size
    if size < shown_size and core.wants_stored(ino):
        raise NotStored(ino)
    if pending is None or size < row.size:
        core.ledger.accept(Truncate(InodeId(ino), size, core.clock_ns(), mode))
    if pending is not None:
        _cut_pending(core, row, pending, size, mode)
    if not size:
        core.aside.emptied(ino)


def _cut_pending(core: Core, row: Inode, pending: Pending, size: int, mode: int | None) -> None:
    """Set the size of a dirty file. A Truncate has been accepted already if it removes bytes in the journal."""
    shrunk = size < pending.size
    if size < row.size:
        core.ledger.writes.spills.resized(row.ino, size)
        pending.entered()
    else:
        now_ns, mode = core.clock_ns(), pending.mode if mode is None else mode
        core.ledger.writes.log_coming(row.ino, size, now_ns, mode)
        pending.touch(now_ns)
        pending.mode = mode
    pending.size = size
    if shrunk:
        core.ledger.writes.grow(pending, min(0, max(0, size - row.size) - pending.growth))
        core.content.cut(row.ino, size)
    core.ledger.writes.settle_if_clean(row.ino)
