"""Deletes a folder with all that is in it, while other programs and devices may go on changing it.

The work pauses regularly for other tasks (``pacing``). Immediately before each name is deleted, the mount checks that
the folders above it are still in place. So if somebody moves one of them away meanwhile, nothing more is deleted in it.
"""

from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Final

from cloudverge_client.operations.deleters import new_deletion
from cloudverge_client.operations.listing import Listing
from cloudverge_client.operations.names import Names
from cloudverge_client.pacing import Pace
from cloudverge_client.scratch import ScratchMap
from cloudverge_host.caps import cap
from cloudverge_protocol.errors import Code, Refused

PAGE: Final = cap(256, tiny=5)
REST_S: Final = 0.002  # a pause between turns, in which the deletions are sent, committed and cached
PASSES_MAX: Final = 4  # how often a folder is emptied if others keep making files in it


class Deletion:
    """The names that one deletion has removed, so that its undo brings back nothing else.

    ``ino in deletion`` is true if a name of that inode was removed.

    If ``team/salary`` was deleted, and
    ``team`` was shared and then deleted, undoing the deletion of ``team`` must not show ``salary`` to the users of that
    share. Inode numbers are not enough to tell, because ``salary`` may be a hard link of another file in ``team``.
    """

    def __init__(self) -> None:
        self.number = new_deletion()  # see ``Unlink.deletion``
        self._keys = ScratchMap[bytes, None]()
        self.count = 0  # the number of deleted names
        # An undo has found a name that is not recorded here, and left it in the trash.
        self.has_spared = False
        # Whether the user's deletion may have removed more names than are recorded here, for example in an earlier try
        # that stopped halfway.
        self.may_lack_names = False

    def add(self, parent: int, name: bytes, ino: int) -> None:
        """Record that this name of the inode ``ino`` has been deleted."""
        self._keys[b"%d" % ino] = self._keys[b"%d/%d/%s" % (parent, ino, name)] = None
        self.count += 1

    def brings_back(self, parent: int, name: bytes, ino: int) -> bool:
        """Whether an undo restores this name, which it has found in a deleted folder."""
        is_own = b"%d/%d/%s" % (parent, ino, name) in self._keys
        self.has_spared |= not is_own
        return is_own

    def __contains__(self, ino: int) -> bool:
        return b"%d" % ino in self._keys


@dataclass(slots=True)
class _Level:
    """A folder that is being emptied."""

    parent: int
    name: bytes
    ino: int
    due: list[bytes] = field(default_factory=list)
    cookie: int = 0
    passes: int = 1


class Removal:
    """Deletes one file or folder tree.

    Files that are less than a minute old are normally short-lived; with ``trashed``, the trash lists them, too.
    ``check`` gets the inode number of each file just before the file is deleted, and can raise to prevent that. Each
    deleted name is recorded in ``deletion``, for an undo.
    """

    def __init__(
        self,
        names: Names,
        listing: Listing,
        *,
        trashed: bool,
        check: Callable[[int], None] = lambda _: None,
        deletion: Deletion | None = None,
    ) -> None:
        self._check, self._deletion = check, deletion
        self._number = new_deletion() if deletion is None else deletion.number
        self._names, self._listing, self._trashed = names, listing, trashed
        self._levels: list[_Level] = []

    async def run(self, parent: int, name: bytes) -> None:
        """Delete a file or folder. Raises Refused(NOT_FOUND, NOT_EMPTY)."""
        self._names.emptying[self] = set()
        try:
            await self._take(parent, name)
            await self._empty()
        finally:
            del self._names.emptying[self]

    async def _empty(self) -> None:
        pace = Pace(REST_S)
        while self._levels:
            await pace.give_way()
            level = self._levels[-1]
            try:
                if level.due:
                    await self._take(level.ino, level.due.pop())
                else:
                    await self._go_on(level)
            except Refused as error:
                # NOT_FOUND only means that somebody else has deleted or moved it.
                if error.code != Code.NOT_FOUND:
                    raise

    async def _take(self, parent: int, name: bytes) -> None:
        if (inode := await self._names.lookup(parent, name)).is_dir:
            self._levels.append(_Level(parent, name, inode.ino))
            self._names.emptying[self].add(inode.ino)
            return
        removed = inode.ino

        def check() -> None:
            nonlocal removed
            self._check_way()
            removed = self._names.inode_at(parent, name)  # a save may have replaced the file since the lookup
            self._check(removed)

        await self._names.remove(parent, name, check, trashed=self._trashed, deletion=self._number)
        await self._deleted(parent, name, removed, inode.ino)

    async def _go_on(self, level: _Level) -> None:
        """List more names, or delete the emptied folder."""
        depth = len(self._levels) - 1
        try:
            if page := await self._listing.listdir(level.ino, level.cookie, PAGE):
                level.due = [name for name, _, _ in reversed(page) if name not in (b".", b"..")]
                level.cookie = page[-1][2]
                return
            await self._names.remove(
                level.parent, level.name, self._check_way, trashed=self._trashed, deletion=self._number
            )
        except Refused as error:
            if error.code == Code.NOT_EMPTY and level.passes < PASSES_MAX:
                level.cookie, level.passes = 0, level.passes + 1
                return
            del self._levels[depth:]
            raise
        del self._levels[depth:]
        await self._deleted(level.parent, level.name, level.ino, level.ino)

    def _check_way(self) -> None:
        for depth, level in enumerate(self._levels):
            if not self._names.leads_to(level.parent, level.name, level.ino):
                del self._levels[depth:]
                raise Refused(Code.NOT_FOUND, "the folder has been moved")

    async def _deleted(self, parent: int, name: bytes, ino: int, looked_up: int) -> None:
        if self._deletion is not None:
            self._deletion.add(parent, name, ino)
        # A deleted inode stays as an orphan until the kernel sends FORGET. The kernel may never have seen the names
        # inside the folder, and would then send none, so act as if it had.
        if self._levels:
            await self._names.forget([(looked_up, 1)])
