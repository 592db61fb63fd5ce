"""The file system that a kernel calls, with the kernel's numbers for folders.

Reconciling can replace a folder by one with another inode number, its *successor*. The kernel goes on using the old
number (see ``successors``).
"""

from collections.abc import Awaitable, Callable, Coroutine, Sequence
from typing import Any, cast

from cloudverge_client.metadata.virtualfolders import is_of_file_manager, is_snapshots
from cloudverge_client.operations.filesystem import Caller, FileSystem, Layer, SetattrRequest
from cloudverge_client.otherdevices.successors import Successors
from cloudverge_protocol.inodes import Inode
from cloudverge_protocol.moments import PRESENT_END, VIRTUAL_START


class KernelFiles(Layer):
    """Translates the numbers of folders in each call. Until a folder has a successor, calls are passed on unchanged.

    ``present`` is a shortcut: ``files`` without the layers that matter only for inodes of snapshots and of the trash.
    ``make_real`` replaces the virtual folder ``.snapshots`` by an ordinary one (see ``RealSnapshots``).
    """

    def __init__(
        self,
        files: FileSystem,
        present: FileSystem,
        successors: Successors,
        make_real: Callable[[int], Awaitable[None]],
    ) -> None:
        super().__init__(files)
        self._files, self._successors, self._make_real = files, successors, make_real
        self._real, self._found = successors.real, successors.found
        self.forget = self._either(files.forget, self._forget)
        self.lookup = self._by_age(present.lookup, self._lookup)
        self.getattr = self._either(files.getattr, self._getattr)
        self.setattr = self._writing(present.setattr, self._setattr)
        self.mknod = self._writing(files.mknod, self._mknod)
        self.mkdir = self._writing(files.mkdir, self._mkdir)
        self.symlink = self._writing(files.symlink, self._symlink)
        self.link = self._writing(files.link, self._link, 1)
        self.unlink = self._by_age(present.unlink, self._unlink)
        self.rmdir = self._by_age(present.rmdir, self._rmdir)
        self.rename = self._writing(files.rename, self._rename, 2)
        self.rename_with_whiteout = self._either(files.rename_with_whiteout, self._rename_with_whiteout)
        self.create = self._writing(files.create, self._create)
        self.tmpfile = self._either(files.tmpfile, self._tmpfile)
        self.opendir = self._either(files.opendir, self._opendir)
        self.readdir = self._either(files.readdir, self._readdir)
        self.listdir = self._by_age(present.listdir, self._listdir)
        self.fsyncdir = self._either(files.fsyncdir, self._fsyncdir)
        self.getxattr = self._either(files.getxattr, self._getxattr)
        self.setxattr = self._either(files.setxattr, self._setxattr)
        self.listxattr = self._either(files.listxattr, self._listxattr)
        self.removexattr = self._either(files.removexattr, self._removexattr)
        self.access = self._either(files.access, self._access)

    def _either[**P, T](self, plain: Callable[P, T], translated: Callable[P, T]) -> Callable[P, T]:
        def call(*arguments: P.args, **options: P.kwargs) -> T:
            return (translated if self._successors.has_any else plain)(*arguments, **options)

        return call

    def _by_age[**P, T](self, present: Callable[P, T], translated: Callable[P, T]) -> Callable[P, T]:
        """Build a call that goes to ``present`` if possible, and otherwise to ``translated``.

        It is possible if no folder has a successor, and the first argument is an inode of the present: not a virtual
        one, and not one of a snapshot or of the trash.
        """

        def call(*arguments: P.args, **options: P.kwargs) -> T:
            ino: Any = arguments[0]
            is_usual = ino < PRESENT_END and not self._successors.has_any
            return (present if is_usual else translated)(*arguments, **options)

        return call

    def _writing[**P, T](
        self,
        present: Callable[P, Coroutine[Any, Any, T]],
        translated: Callable[P, Coroutine[Any, Any, T]],
        at: int = 0,
    ) -> Callable[P, Coroutine[Any, Any, T]]:
        """Like ``_by_age``, for a call that writes to the inode in argument number ``at``.

        If that inode is a virtual folder ``.snapshots``, it is made real first, unless ``is_of_file_manager`` applies.
        """

        async def in_snapshots(*arguments: P.args, **options: P.kwargs) -> T:
            if not (isinstance(name := arguments[at + 1], bytes) and is_of_file_manager(name)):
                await self._make_real(cast("int", arguments[at]))
            return await translated(*arguments, **options)

        def call(*arguments: P.args, **options: P.kwargs) -> Coroutine[Any, Any, T]:
            ino: Any = arguments[at]
            if ino < PRESENT_END and not self._successors.has_any:
                return present(*arguments, **options)
            if ino >= VIRTUAL_START and is_snapshots(self._real(ino)):
                return in_snapshots(*arguments, **options)
            return translated(*arguments, **options)

        return call

    def _listed(self, names: Sequence[tuple[bytes, Inode, int]]) -> list[tuple[bytes, Inode, int]]:
        return [(name, self._found(inode), cookie) for name, inode, cookie in names]

    async def _forget(self, pairs: Sequence[tuple[int, int]]) -> None:
        await self._files.forget([(self._real(ino), count) for ino, count in pairs])

    async def _lookup(self, parent: int, name: bytes) -> Inode:
        return self._found(await self._files.lookup(self._real(parent), name))

    async def _getattr(self, ino: int) -> Inode:
        return self._found(await self._files.getattr(self._real(ino)))

    async def _setattr(self, ino: int, changes: SetattrRequest, ctx: Caller) -> Inode:
        return self._found(await self._files.setattr(self._real(ino), changes, ctx))

    async def _mknod(self, parent: int, name: bytes, mode: int, rdev: int, ctx: Caller) -> Inode:
        return self._found(await self._files.mknod(self._real(parent), name, mode, rdev, ctx))

    async def _mkdir(self, parent: int, name: bytes, mode: int, ctx: Caller) -> Inode:
        return self._found(await self._files.mkdir(self._real(parent), name, mode, ctx))

    async def _symlink(self, parent: int, name: bytes, target: bytes, ctx: Caller) -> Inode:
        return self._found(await self._files.symlink(self._real(parent), name, target, ctx))

    async def _link(self, ino: int, new_parent: int, new_name: bytes) -> Inode:
        return self._found(await self._files.link(ino, self._real(new_parent), new_name))

    async def _unlink(self, parent: int, name: bytes, thread: int = 0) -> None:
        await self._files.unlink(self._real(parent), name, thread)

    async def _rmdir(self, parent: int, name: bytes, thread: int = 0) -> None:
        await self._files.rmdir(self._real(parent), name, thread)

    async def _rename(self, parent: int, name: bytes, new_parent: int, new_name: bytes, flags: int) -> None:
        await self._files.rename(self._real(parent), name, self._real(new_parent), new_name, flags)

    async def _rename_with_whiteout(
        self, parent: int, name: bytes, new_parent: int, new_name: bytes, flags: int, ctx: Caller
    ) -> None:
        await self._files.rename_with_whiteout(
            self._real(parent), name, self._real(new_parent), new_name, flags, ctx
        )

    async def _create(
        self, parent: int, name: bytes, mode: int, flags: int, ctx: Caller
    ) -> tuple[int, Inode]:
        return await self._files.create(self._real(parent), name, mode, flags, ctx)

    async def _tmpfile(self, parent: int, mode: int, flags: int, ctx: Caller) -> tuple[int, Inode]:
        return await self._files.tmpfile(self._real(parent), mode, flags, ctx)

    async def _opendir(self, ino: int) -> int:
        return await self._files.opendir(self._real(ino))

    async def _readdir(self, fh: int, after: int, budget: int) -> Sequence[tuple[bytes, Inode, int]]:
        return self._listed(await self._files.readdir(fh, after, budget))

    async def _listdir(self, ino: int, after: int, budget: int) -> Sequence[tuple[bytes, Inode, int]]:
        return self._listed(await self._files.listdir(self._real(ino), after, budget))

    async def _fsyncdir(self, fh: int, ino: int = 0) -> None:
        await self._files.fsyncdir(fh, self._real(ino))

    async def _getxattr(self, ino: int, name: bytes) -> bytes:
        return await self._files.getxattr(self._real(ino), name)

    async def _setxattr(
        self, ino: int, name: bytes, value: bytes, flags: int, kill_sgid: bool = False
    ) -> None:
        await self._files.setxattr(self._real(ino), name, value, flags, kill_sgid)

    async def _listxattr(self, ino: int) -> Sequence[bytes]:
        return await self._files.listxattr(self._real(ino))

    async def _removexattr(self, ino: int, name: bytes) -> None:
        await self._files.removexattr(self._real(ino), name)

    async def _access(self, ino: int, mode: int, ctx: Caller) -> bool:
        return await self._files.access(self._real(ino), mode, ctx)
