"""Keeps a folder usable for the kernel after reconciling has given it another inode.

That happens if two devices have made the same folder, or if one exists again after others have deleted it. Programs
can have the old inode as their working directory. So the kernel goes on to use the old number for the new folder, for
as long as it is mounted, or until a restore of the servers brings the old folder back. Until there is such a folder,
calls are passed on as they are.
"""

from collections.abc import Awaitable, Callable, Collection, Iterator, Mapping, Sequence
from types import SimpleNamespace
from typing import Any, Final, cast

from msgspec.structs import replace

from cloudverge_client.journal.subscribers import Subscriber
from cloudverge_client.operations.filesystem import FileSystem
from cloudverge_client.sharing.recalls import KernelCaches
from cloudverge_protocol.ids import InodeId
from cloudverge_protocol.inodes import Inode

FOLDERS_MAX: Final = 100_000
_FIRST: Final = (
    "lookup", "getattr", "setattr", "mknod", "mkdir", "symlink", "unlink", "rmdir", "create", "tmpfile", "opendir",
    "listdir", "getxattr", "setxattr", "listxattr", "removexattr", "access",
)  # fmt: skip
# The calls that take or return folders, with the positions of these arguments.
_CALLS: Final[dict[str, tuple[int, ...]]] = {
    **dict.fromkeys(_FIRST, (0,)), "link": (1,), "rename": (0, 2), "rename_with_whiteout": (0, 2), "readdir": (),
}  # fmt: skip

Names = list[tuple[int, bytes]]
Call = Callable[..., Awaitable[object]]


class Successors(Subscriber):
    """Translates between the numbers of the kernel and those of the space. It subscribes while the space is mounted."""

    def __init__(self, files: FileSystem) -> None:
        self._files = files
        self._new: dict[int, int] = {}
        self._old: dict[int, int] = {}

    def for_kernel(self) -> FileSystem:
        """The file system to mount."""
        calls = {name: getattr(self._files, name) for name in vars(FileSystem) if not name.startswith("_")}
        calls |= {name: self._translating(calls[name], positions) for name, positions in _CALLS.items()}
        return cast("FileSystem", SimpleNamespace(**calls | {"forget": self._forget}))

    def _translating(self, call: Call, positions: Sequence[int]) -> Call:
        def translated(*arguments: object) -> Awaitable[object]:
            return self._call(call, positions, *arguments) if self._new else call(*arguments)

        return translated

    def succeeded(self, folders: Mapping[int, int]) -> None:
        """See ``Subscriber``."""
        if not folders or len(self._new) > FOLDERS_MAX:
            return
        self._translate({old: folders.get(new, new) for old, new in self._new.items()} | dict(folders))

    def _translate(self, folders: dict[int, int]) -> None:
        self._new = folders
        self._old = {new: old for old, new in reversed(self._new.items())}

    def real(self, ino: int) -> int:
        """The number in the space for one of the kernel."""
        return self._new.get(ino, ino)

    def known(self, ino: int) -> int:
        """The number that the kernel uses."""
        return self._old.get(ino, ino)

    def with_known(self, inos: Collection[int]) -> list[int]:
        """These numbers, and all that the kernel may have for them."""
        wanted = self._old.keys() & inos if self._old else ()
        return [*inos, *(old for old, new in self._new.items() if new in wanted)] if wanted else list(inos)

    def shown(self, inode: Inode) -> Inode:
        """The inode with the number that the kernel uses."""
        return replace(inode, ino=InodeId(self._old[inode.ino])) if inode.ino in self._old else inode

    def _found(self, inode: Inode) -> Inode:
        """``shown`` for an inode that the space has now."""
        if inode.ino in self._new:
            self._translate({old: new for old, new in self._new.items() if old != inode.ino})
        return self.shown(inode)

    async def _call(
        self,
        call: Call,
        positions: Sequence[int],
        *arguments: Any,  # noqa: ANN401
    ) -> object:
        found = await call(
            *(self.real(each) if at in positions else each for at, each in enumerate(arguments))
        )
        if isinstance(found, list) and found and isinstance(found[0], tuple):
            return [(name, self._found(inode), cookie) for name, inode, cookie in found]
        return self._found(found) if isinstance(found, Inode) else found

    async def _forget(self, pairs: Sequence[tuple[int, int]]) -> None:
        await self._files.forget([(self.real(ino), count) for ino, count in pairs] if self._new else pairs)


class TranslatedCaches(Subscriber):
    """``KernelCaches`` for the numbers of the space. It subscribes after ``successors``."""

    def __init__(self, kernel: KernelCaches, successors: Successors) -> None:
        self._kernel, self._successors = kernel, successors
        self.shorten, self.lengthen = kernel.shorten, kernel.lengthen
        self.drop_misplaced = kernel.drop_misplaced
        self._foreign: Collection[int] | None = None

    def outdated(self, inodes: list[int], names: Names, done: Callable[[], None]) -> None:
        """See ``Subscriber``."""
        self.drop(inodes, names, done)

    def misplaced(self, ino: int, offset: int, done: Callable[[], None]) -> None:
        """See ``Subscriber``. Only folders have successors."""
        self.drop_misplaced(ino, offset, done)

    def drop(self, inodes: list[int], names: Names, done: Callable[[], None] = lambda: None) -> None:
        """See ``KernelCache``."""
        known = [(self._successors.known(folder), name) for folder, name in names]
        self._kernel.drop(self._successors.with_known(inodes), known, done)

    def watch(self, foreign: Collection[int]) -> None:
        """See ``KernelCache``."""
        self._foreign = foreign
        self._kernel.watch(foreign)

    def succeeded(self, folders: Mapping[int, int]) -> None:
        """See ``Subscriber``."""
        if folders and self._foreign is not None:
            self._kernel.watch(_Foreign(self._foreign, self._successors))

    async def forget(self, units: Collection[int]) -> None:
        """See ``KernelCache``."""
        await self._kernel.forget(set(self._successors.with_known(units)))


class _Foreign(Collection[int]):
    def __init__(self, units: Collection[int], successors: Successors) -> None:
        self._units, self._successors = units, successors

    def __contains__(self, ino: object) -> bool:
        return isinstance(ino, int) and self._successors.real(ino) in self._units

    def __iter__(self) -> Iterator[int]:
        return map(self._successors.known, self._units)

    def __len__(self) -> int:
        return len(self._units)
