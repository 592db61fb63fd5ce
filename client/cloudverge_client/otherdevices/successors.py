"""Keeps a folder usable for the kernel after reconciling has given it another inode.

That happens if two devices have made the same folder, or if one exists again after others have deleted it. Programs can
have the old inode as their working directory. So the kernel goes on to use the old number for the new folder (the
*successor*), for as long as it is mounted, or until a restore of the servers brings the old folder back.
"""

from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from typing import Final

from msgspec.structs import replace

from cloudverge_client.journal.subscribers import Subscriber
from cloudverge_client.otherdevices.recalls import KernelCaches
from cloudverge_protocol.ids import InodeId
from cloudverge_protocol.inodes import Inode

FOLDERS_MAX: Final = 100_000

Names = list[tuple[int, bytes]]


class Successors(Subscriber):
    """Translates between the numbers of the kernel and those of the space. It subscribes while the space is mounted."""

    def __init__(self) -> None:
        self.has_any = False
        self._new: dict[int, int] = {}
        self._old: dict[int, int] = {}

    def succeeded(self, folders: Mapping[int, int]) -> None:
        """See ``Subscriber``."""
        if not folders or len(self._new) > FOLDERS_MAX:
            return
        self._translate({old: folders.get(new, new) for old, new in self._new.items()} | dict(folders))

    def _translate(self, folders: dict[int, int]) -> None:
        self._new, self.has_any = folders, bool(folders)
        self._old = {new: old for old, new in reversed(self._new.items())}

    def real(self, ino: int) -> int:
        """The inode number in the space for a number that the kernel uses."""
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

    def found(self, inode: Inode) -> Inode:
        """Like ``shown``, for an inode that exists in the space.

        If its number was being translated to another folder, the old folder is back, so that translation ends.
        """
        if inode.ino in self._new:
            self._translate({old: new for old, new in self._new.items() if old != inode.ino})
        return self.shown(inode)


class TranslatedCaches(Subscriber):
    """Wraps ``KernelCaches``, and translates the space's inode numbers for it. Subscribe it after ``successors``."""

    def __init__(self, kernel: KernelCaches, successors: Successors) -> None:
        self._kernel, self._successors = kernel, successors
        self.shorten, self.shortened, self.lengthen = kernel.shorten, kernel.shortened, kernel.lengthen
        self.drop_misplaced = kernel.drop_misplaced
        self._foreign: Collection[int] | None = None

    def outdated(self, inodes: list[int], names: Names, done: Callable[[], None]) -> None:
        """See ``Subscriber``."""
        self.drop(inodes, names, done)

    def recalled(self, names: Collection[tuple[int, bytes]]) -> None:
        """See ``Subscriber``."""
        self.drop_long_lived(names)

    def drop_long_lived(self, names: Iterable[tuple[int, bytes]]) -> None:
        """See ``KernelCache``."""
        self._kernel.drop_long_lived((self._successors.known(folder), name) for folder, name in names)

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
