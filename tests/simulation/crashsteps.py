"""The random steps of ``test_crashes``: system calls of programs, and the background work of the mount."""

import os
import stat

import trio

from cloudverge_client.operations.filesystem import Caller, SetattrRequest
from cloudverge_protocol.errors import CloudVergeError
from cloudverge_protocol.operations import Link, Rename
from tests.fixtures.fakespace import contents_of
from tests.simulation import crashworld

ROOT = Caller(0, 0, 1, 0o22)
USER = Caller(1000, 1000, 1, 0o22)
NAMES = (b"a", b"b", b"c", b"d")
FOLDERS = (b"x", b"y")


class World(crashworld.World):
    """A world with programs. ``step`` makes one system call, or lets the mount do its background work."""

    async def find(self, folder: int, name: int) -> tuple[int, bytes]:
        """A folder and a name in it. The name need not exist."""
        parent = 1
        if folder:
            try:
                parent = (await self.vfs.lookup(1, FOLDERS[folder % 2])).ino
            except CloudVergeError:
                pass
        return parent, NAMES[name % len(NAMES)]

    def find_there(self, which: int) -> tuple[int, bytes]:
        """An existing name of a file or symlink."""
        there = [(e.parent, e.name) for e in self.model().dentries.values() if not stat.S_ISDIR(e.kind)]
        return there[which % len(there)] if there else (1, NAMES[0])

    async def step(self, kind: str, a: int, b: int, c: int) -> None:
        vfs = self.vfs
        parent, name = await self.find(a % 3, b)
        if kind == "mkdir":
            await vfs.mkdir(1, FOLDERS[a % 2], 0o755, ROOT)
        elif kind == "rmdir":
            await vfs.rmdir(1, FOLDERS[a % 2])
        elif kind == "swap folders":
            await vfs.rename(1, FOLDERS[0], 1, FOLDERS[1], c % 3)
        elif kind == "create":
            fh, row = await vfs.create(parent, name, 0o644, os.O_RDWR | os.O_EXCL, ROOT)
            self.handles[row.ino] = fh
            self.floor[row.ino], self.since[row.ino] = b"", [b""]
        elif kind == "nameless":
            await self.nameless(parent, name, b, c)
        elif kind == "symlink":
            await vfs.symlink(parent, name, b"target", USER)
        elif kind == "unlink":
            await vfs.unlink(*self.find_there(c))
        elif kind == "ship":
            self.meta.faults = [(None, "before", "after")[c % 3]]
            try:
                await vfs.shipper.ship_once()
            except CloudVergeError:
                pass
            self.meta.faults = []
        elif kind == "replica":
            await vfs.writer.write()
        elif kind == "new chunk":
            self.bytes.new_chunk()
        elif kind == "sync":
            await vfs.content.upload_all()
            while len(vfs.ledger.outbox):
                await vfs.shipper.ship_once()
        elif kind == "reopen":
            self.rights.reopen()
        elif kind == "away":
            self.rights.contact.is_away = bool(a % 2)
        else:
            await self.file_step(kind, *self.find_there(a + b), a, b, c)

    async def nameless(self, parent: int, name: bytes, b: int, c: int) -> None:
        """Make a file with O_TMPFILE and write to it. It may get a name, and may stay open."""
        fh, row = await self.vfs.tmpfile(parent, 0o600, 0, ROOT)
        self.handles[row.ino] = fh
        self.floor[row.ino], self.since[row.ino] = b"", [b""]
        self.stamp += 1
        if b % 4:
            await self.vfs.write(fh, b % 3, bytes([self.stamp % 255 + 1]) * (b % 4))
            await self.changed(row.ino, is_safe=False)
        if c % 2:
            await self.vfs.flush(fh)
        if c % 3:
            had = await self.content(row.ino)
            await self.vfs.link(row.ino, parent, name)
            self.had[self.last_moved()] = row.ino, had
            await self.changed(row.ino, is_safe=True)
        if c % 5 == 0:
            await self.vfs.flush(fh)
            await self.vfs.release(fh)
            del self.handles[row.ino]

    async def file_step(self, kind: str, parent: int, name: bytes, a: int, b: int, c: int) -> None:
        vfs = self.vfs
        row = await vfs.lookup(parent, name)
        ino = row.ino
        if kind in ("rename", "fsync", "link"):
            new_parent, new_name = await self.find(c % 3, b + c)
            had = await self.content(ino) if row.is_file else b""
            there = None
            if kind == "rename":
                flags = c // 3 % 3
                try:
                    there = await vfs.lookup(new_parent, new_name)
                except CloudVergeError:
                    pass
                await vfs.rename(parent, name, new_parent, new_name, flags)
            else:
                await vfs.link(ino, new_parent, new_name)
            if (there is None or there.ino != ino) and row.is_file:
                self.had[self.last_moved()] = ino, had
                await self.changed(ino, is_safe=True)
            if (
                there is not None
                and there.is_file
                and kind == "rename"
                and c // 3 % 3 == 2
                and there.ino != ino
            ):
                await self.changed(there.ino, is_safe=True)
        elif kind == "setattr":
            changes = (SetattrRequest(mode=0o4755), SetattrRequest(mtime_ns=c), SetattrRequest(uid=c))[c % 3]
            if not stat.S_ISLNK(row.mode):
                await vfs.setattr(ino, changes, ROOT)
        elif kind == "xattr":
            await vfs.setxattr(ino, b"user.k", bytes([c]), 0)
        elif row.is_file:
            await self.content_step(kind, ino, a, b, c)

    def last_moved(self) -> int:
        return next(op.dentry for _, op in reversed(self.accepted) if isinstance(op, Rename | Link))

    async def content_step(self, kind: str, ino: int, a: int, b: int, c: int) -> None:
        vfs = self.vfs
        if kind == "fsync":
            async with trio.open_nursery() as nursery:
                nursery.start_soon(vfs.shipper.run)
                await vfs.barriers.fsync(ino)
                nursery.cancel_scope.cancel()
            assert contents_of(self.server, self.disk, ino) == await self.content(ino)
            await self.changed(ino, is_safe=True)
            return
        if kind == "upload":
            self.bytes.store(ino, 2 if c % 2 else 1 << 60)
            return
        if ino not in self.handles:
            flags = os.O_RDWR | (os.O_APPEND if c % 2 else 0)
            self.handles[ino] = (await vfs.open(ino, flags, USER if c % 3 else ROOT)).fh
        fh = self.handles[ino]
        if kind == "write":
            self.stamp += 1
            await vfs.write(fh, a % 7, bytes([self.stamp % 255 + 1]) * (b % 5 + 1))
            await self.changed(ino, is_safe=False)
        elif kind == "truncate":
            was = vfs.content.is_dirty(ino)
            await vfs.setattr(ino, SetattrRequest(size=c % 9), ROOT)
            await self.cut(ino, is_safe=not was)
        elif kind == "allocate":
            was = vfs.content.is_dirty(ino)
            await vfs.fallocate(fh, (3, 3, 0, 1, 16, 17)[c % 6], a % 7, b % 5 + 1)
            await self.cut(ino, is_safe=not was)
        elif kind == "copy":
            others = [each for each in self.handles.values() if not vfs.handles.file(each).append]
            if others:
                into = others[a % len(others)]
                other = vfs.handles.file(into).ino
                was = vfs.content.is_dirty(other)
                await vfs.copy_file_range(fh, a % 4, into, b % 6, b % 5 + 1)
                await self.changed(other, is_safe=not was)
        elif kind == "close":
            await vfs.flush(fh)
            await self.changed(ino, is_safe=True)
        elif kind == "release":
            await vfs.flush(fh)
            await self.changed(ino, is_safe=True)
            await vfs.release(fh)
            del self.handles[ino]
