"""The folder ``Shared`` in the root of the user's own space: a symlink for each share. It exists only in memory.

Recursive deletions do not follow symlinks, so they spare the shares. Deleting a link hides it until the next mount.
If the space has something called ``Shared``, that is shown instead.
"""

import itertools
import os
import stat
import time
from collections.abc import Callable, Coroutine, Mapping, Sequence
from typing import Any, Final, NoReturn

from msgspec.structs import replace

from cloudverge_client.operations.filesystem import Caller, FileSystem, Layer
from cloudverge_mount.process.shares.siblingfolder import SHARED
from cloudverge_protocol.errors import CloudVergeError, Code, Refused
from cloudverge_protocol.ids import ROOT_INODE, InodeId
from cloudverge_protocol.inodes import Inode
from cloudverge_protocol.moments import VIRTUAL, at_moment

NAME: Final = os.fsencode(SHARED)
START: Final = int(at_moment(3 << 42, VIRTUAL))  # above the numbers of ``metadata/virtualfolders``
LAST: Final = (1 << 63) - 1  # the cookie after ``Shared``, which ends the listing of the root
_ROOT: Final = int(ROOT_INODE)
_OWN: Final = range(START, 1 << 64)

Names = Sequence[tuple[bytes, Inode, int]]


class LinkFolder:
    """Adds the folder to ``files``, for a kernel that does not open folders.

    ``changed`` gets the folders whose listings are outdated. ``used`` is called when a program enters the folder.
    The engine itself refuses to create or write anything below these inode numbers.
    """

    def __init__(
        self,
        files: FileSystem,
        owner: tuple[int, int],
        changed: Callable[[list[int]], None],
        used: Callable[[], None],
    ) -> None:
        self._files, self._owner, self._changed, self._used = files, owner, changed, used
        self._numbers = itertools.count(START + 3)  # also cookies, after those of '.' and '..'
        self._folder = self._new(stat.S_IFDIR | 0o755, _ROOT)
        self._is_shown = False
        self._links: dict[bytes, Inode] = {}  # in the order of their numbers
        self._hidden: set[bytes] = set()

    def _new(self, mode: int, parent: int, target: bytes = b"") -> Inode:
        times = (time.time_ns(),) * 4
        ino = InodeId(next(self._numbers))
        return Inode(ino, mode, *self._owner, 1, len(target), *times, parent=InodeId(parent), target=target)

    def show(self, targets: Mapping[bytes, bytes]) -> None:
        """These are the links now. A new target gets a new inode, because the kernel keeps targets for ever."""
        wanted = {name: target for name, target in targets.items() if name not in self._hidden}
        links = {name: link for name, link in self._links.items() if wanted.get(name) == link.target}
        if len(links) == len(wanted) == len(self._links):
            return
        for name in sorted(wanted.keys() - links.keys()):
            links[name] = self._new(stat.S_IFLNK | 0o777, self._folder.ino, wanted[name])
        self._links, self._is_shown = links, bool(links)
        self._folder = replace(self._folder, mtime_ns=time.time_ns(), ctime_ns=time.time_ns())
        self._changed([_ROOT, self._folder.ino])

    def for_kernel(self) -> FileSystem:
        """The file system with the folder. Calls on open files reach the space as directly as before."""
        files, layer = self._files, Layer(self._files)
        layer.getattr = _by_number(files.getattr, self._getattr)
        layer.readlink = _by_number(files.readlink, self._readlink)
        layer.unlink = _by_number(files.unlink, self._unlink)
        layer.access = _by_number(files.access, self._access)
        layer.getxattr = _by_number(files.getxattr, _no_attribute)
        layer.listxattr = _by_number(files.listxattr, _no_attributes)
        layer.setattr = _by_number(files.setattr, _refuse)
        layer.setxattr = _by_number(files.setxattr, _refuse)
        layer.removexattr = _by_number(files.removexattr, _refuse)
        layer.lookup = _by_name(files.lookup, self._lookup)
        layer.rmdir = _by_name(files.rmdir, self._rmdir)
        layer.rename = _by_name(files.rename, self._rename)
        layer.listdir = self._listdir
        return layer

    async def _is_in_root(self) -> bool:
        if not self._is_shown:
            return False
        try:
            await self._files.lookup(_ROOT, NAME)
        except CloudVergeError as error:
            if error.code != Code.NOT_FOUND:
                raise
            return self._is_shown
        return False

    async def _lookup(self, parent: int, name: bytes) -> Inode:
        if parent == _ROOT:
            self._used()
            return self._folder if await self._is_in_root() else await self._files.lookup(parent, name)
        if name in (b".", b".."):
            return await (self._getattr(parent) if name == b"." else self._files.getattr(_ROOT))
        if name not in self._links:
            raise Refused(Code.NOT_FOUND, "no share has this name")
        return self._links[name]

    async def _getattr(self, ino: int) -> Inode:
        for each in (self._folder, *self._links.values()):
            if each.ino == ino:
                return each
        raise Refused(Code.NOT_FOUND, "this share is not shown any more")

    async def _readlink(self, ino: int) -> bytes:
        return (await self._getattr(ino)).target

    async def _access(self, ino: int, mode: int, ctx: Caller) -> bool:
        return True

    def _listdir(self, ino: int, after: int, budget: int) -> Coroutine[Any, Any, Names]:
        if ino == _ROOT:
            return self._list_root(after, budget)
        return self._list_links(after, budget) if ino >= START else self._files.listdir(ino, after, budget)

    async def _list_root(self, after: int, budget: int) -> Names:
        if after == LAST:
            return ()
        names = await self._files.listdir(_ROOT, after, budget)
        if len(names) < budget and await self._is_in_root():
            return [*names, (NAME, self._folder, LAST)]
        return names

    async def _list_links(self, after: int, budget: int) -> Names:
        names = [(b".", self._folder, 1), (b"..", await self._files.getattr(_ROOT), 2)]
        names += [(name, link, link.ino - START) for name, link in self._links.items()]
        return [each for each in names if each[2] > after][:budget]

    async def _unlink(self, parent: int, name: bytes, thread: int = 0) -> None:
        if self._links.pop(name, None) is None:
            raise Refused(Code.NOT_FOUND, "no share has this name")
        self._hidden.add(name)

    async def _rmdir(self, parent: int, name: bytes, thread: int = 0) -> None:
        if parent != _ROOT or not await self._is_in_root():
            return await self._files.rmdir(parent, name, thread)
        if self._links:
            raise Refused(Code.NOT_EMPTY, "the folder has links to shares")
        self._is_shown = False
        self._folder = self._new(self._folder.mode, _ROOT)  # for the kernel, the old one stays deleted

    async def _rename(self, parent: int, name: bytes, new_parent: int, new_name: bytes, flags: int) -> None:
        if parent != _ROOT or await self._is_in_root():
            await _refuse()
        await self._files.rename(parent, name, new_parent, new_name, flags)


def _by_number[**P, T](other: Callable[P, T], own: Callable[..., T]) -> Callable[P, T]:
    def call(*arguments: P.args, **options: P.kwargs) -> T:
        return (own if arguments[0] in _OWN else other)(*arguments, **options)

    return call


def _by_name[**P, T](other: Callable[P, T], own: Callable[P, T]) -> Callable[P, T]:
    def call(*arguments: P.args, **options: P.kwargs) -> T:
        is_own = arguments[0] in _OWN or arguments[:2] == (_ROOT, NAME)
        return (own if is_own else other)(*arguments, **options)

    return call


async def _refuse(*_: object) -> NoReturn:
    raise Refused(Code.NOT_PERMITTED, "the links to shares cannot be changed")


async def _no_attribute(*_: object) -> NoReturn:
    raise Refused(Code.NO_ATTR, "no such attribute")


async def _no_attributes(*_: object) -> Sequence[bytes]:
    return ()
