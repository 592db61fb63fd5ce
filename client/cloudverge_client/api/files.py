"""Files and folders by path: what the page, WebDAV and the apps have in common.

The kernel checks file modes for programs on a mount. Here only the role of the user in the space decides. New files
get the owner of their folder. After a change, call ``store`` before the user gets an answer.
"""

import os
import stat
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator, Sequence
from contextlib import asynccontextmanager, contextmanager
from typing import Final, TypeVar

import trio

from cloudverge_client.api.contenttags import NO_SHORT_TAGS, ContentTags, Cutoff
from cloudverge_client.api.largefolders import LARGE, list_in_turns
from cloudverge_client.api.past import Past
from cloudverge_client.api.treecopy import TreeCopy
from cloudverge_client.api.treeversions import TreeVersions
from cloudverge_client.journal.refused import WasSetAside
from cloudverge_client.metadata.cache import UNKNOWN
from cloudverge_client.metadata.virtualfolders import FILES, SNAPSHOTS, is_of_file_manager, is_snapshots
from cloudverge_client.metadata.workingset import NotLoaded
from cloudverge_client.operations.filesystem import Caller, SetattrRequest
from cloudverge_client.operations.removal import Deletion, Removal
from cloudverge_client.pacing import paced
from cloudverge_client.servers.sessioninfo import Rights
from cloudverge_client.space.openspace import OpenSpace
from cloudverge_client.space.vfs import Vfs
from cloudverge_protocol.checksum import Buffer
from cloudverge_protocol.errors import Code, NoRoom, Refused, Unavailable
from cloudverge_protocol.ids import NAME_MAX, ROOT_INODE
from cloudverge_protocol.inodes import Dentry, Inode
from cloudverge_protocol.operations import RENAME_NOREPLACE

T = TypeVar("T")
Path = tuple[bytes, ...]  # the names from the root of the space
Check = Callable[[], None]  # raises to prevent a change; a part of its attempt, see ``Runner.change``

FILE_MODE: Final = 0o644
FOLDER_MODE: Final = 0o755
COPY_BYTES: Final = 64 * 1024 * 1024
OWN_NAME: Final = b".cv-upload-%d"  # of older versions, until a finished file replaced another one


def names_in(path: str) -> Path:
    """The names in a path as text. Python's surrogates stand for bytes that are not UTF-8.

    Raises Refused for '.' and '..'.
    """
    names = tuple(os.fsencode(name) for name in path.split("/") if name)
    if b"." in names or b".." in names:
        raise Refused(Code.NOT_FOUND, "there is no such file")
    return names


def text_of(path: Path) -> str:
    """The path as text, the reverse of ``names_in``."""
    return "/" + "/".join(map(os.fsdecode, path))


def checked_name(name: bytes) -> bytes:
    """The name of a file or folder. Raises Refused if it cannot be one."""
    if name in (b"", b".", b"..") or b"/" in name or b"\0" in name:
        raise Refused(Code.INVALID, f"a file cannot be called {os.fsdecode(name)!r}")
    if len(name) > NAME_MAX:
        raise Refused(Code.NAME_TOO_LONG, "this name is too long")
    return name


def is_earlier_states(inode: Inode) -> bool:
    """Whether this is the hidden folder ``.snapshots``, and not a real one of that name."""
    return is_snapshots(inode.ino)


@contextmanager
def unless_gone() -> Iterator[None]:
    """Go on without a file that another device has deleted meanwhile."""
    try:
        yield
    except Refused as error:
        if error.code != Code.NOT_FOUND:
            raise


def unconditional() -> None:
    """The ``Check`` of a request without conditions."""


def check_ordinary(name: bytes, there: Inode | None) -> None:
    """Raise Refused for a symlink, fifo, socket or device. Apps do not see them, so they must not replace them."""
    if there is not None and not (there.is_file or there.is_dir):
        raise Refused(
            Code.EXISTS, f"there is a symlink or special file called {os.fsdecode(name)}: choose another name"
        )


class Files:
    """The files of one open space. ``number``: differs for each space of a user, see ``devices.Place``."""

    def __init__(self, space: OpenSpace, number: int, cutoff: Cutoff = NO_SHORT_TAGS) -> None:
        self.space, self.number = space, number
        self.fs: Vfs = space.vfs
        self.versions = TreeVersions(space.vfs)
        self.tags = ContentTags(space.vfs.ledger, cutoff)
        self.payer = ""  # in a server: the user whose turns its expensive work takes
        self.is_closed = False  # nothing can be stored any more: open the space again

    # --- the space ---------------------------------------------------------------------------------------

    @property
    def session(self) -> Rights:
        """The rights of the user, the quota, and how much of it is used."""
        return self.space.session

    @property
    def has_lost_right(self) -> bool:
        """Whether the right to the space has ended."""
        return bool(self.space.eviction.reason)

    @property
    def is_broken(self) -> bool:
        """Whether background work has died, or all unsent changes were dropped. The space must be opened again."""
        return bool(self.space.failures or self.fs.aside.lost_all)

    def limit_memory(self, dirty_bytes: int, cache_bytes: int) -> None:
        """Use at most this much memory for written and for cached bytes."""
        self.space.content.limit_memory(dirty_bytes, cache_bytes)

    async def sync(self) -> None:
        """Wait until all changes are on the servers."""
        await self.space.sync()
        self.check_nothing_dropped()

    @contextmanager
    def noticing_refusals(self) -> Iterator[None]:
        """Raise if changes are refused during the block. The wait at its end would miss those of its first steps."""
        told = self.fs.aside.reasons
        yield
        if self.fs.aside.reasons is not told:
            raise Unavailable(Code.INTERNAL, self.fs.aside.reasons[-1])

    @property
    def seq(self) -> int:
        """All changes up to this one are known."""
        return self.fs.ledger.seq

    async def catch_up(self, seq: int) -> None:
        """Wait until the changes of other devices up to ``seq`` are known."""
        await self.fs.changes.until(seq)

    @property
    def past(self) -> Past:
        """Versions and the trash."""
        return Past(self.space)

    # --- reading -----------------------------------------------------------------------------------------

    async def find(self, path: Sequence[bytes]) -> Inode:
        """The file or folder at a path. Raises Refused(NOT_FOUND)."""
        return (await self.chain(path))[-1]

    async def chain(self, path: Sequence[bytes]) -> list[Inode]:
        """All inodes from the root of the space to a path, both included. Raises Refused(NOT_FOUND)."""
        found = [await self.fs.getattr(ROOT_INODE)]
        for name in path:
            if not found[-1].is_dir:
                raise Refused(Code.NOT_FOUND, f"{os.fsdecode(name)} does not exist")
            found.append(await self.fs.lookup(found[-1].ino, name))
        return found

    async def find_folder(self, path: Sequence[bytes]) -> Inode:
        """The folder at a path. Raises Refused."""
        inode = await self.find(path)
        if not inode.is_dir:
            raise Refused(Code.NOT_DIR, f"{os.fsdecode(path[-1])} is not a folder")
        return inode

    async def folder_for_changes(self, path: Sequence[bytes]) -> Inode:
        """The folder for a new name at this path. If that has the earlier states, a real ``.snapshots`` is made."""
        folder = await self.find_folder(path[:-1])
        if is_snapshots(folder.ino) and path[-2] == SNAPSHOTS and not is_of_file_manager(path[-1]):
            return await self.make_folder(await self.find(path[:-2]), SNAPSHOTS, may_exist=True)
        return folder

    async def children(self, folder: Inode) -> list[tuple[bytes, Inode]]:
        """All that is in a folder."""
        if folder.entries > LARGE:
            return await list_in_turns(self.fs, folder.ino)
        return [each async for each in self.fs.listing.children(folder.ino)]

    async def check_root(self) -> Inode:
        """The top folder. Raises Refused(NOT_FOUND) if it was shared by another user, and does not exist any more."""
        root = await self.find(())
        if self.space.session.confined:  # the folder itself is always known here, but not what is in it
            await self.fs.listing.listdir(root.ino, 0, 1)
        return root

    @asynccontextmanager
    async def opened(self, inode: Inode) -> AsyncIterator[int]:
        """A handle to read a file."""
        fh = (await self.fs.open(inode.ino, os.O_RDONLY, caller_in(inode))).fh
        try:
            yield fh
        finally:
            with trio.CancelScope(shield=True):
                await self.fs.release(fh)

    async def find_shown(self, ino: int, shown: Path, above: Path = ()) -> Path:
        """The path of a file that the metaserver has named as text, with escapes for bytes that are not UTF-8."""
        if not any(b"\\x" in name for name in shown):
            if above and (await self.find((*above, *shown))).ino != ino:
                raise Refused(Code.NOT_FOUND, "there is no such file")
            return (*above, *shown)
        async for name, inode in paced(await self.children(await self.find(above))):
            if name.decode(errors="backslashreplace").encode() == shown[0] and (
                inode.is_dir or not shown[1:]
            ):
                with unless_gone():
                    return await self.find_shown(ino, shown[1:], (*above, name))
        raise Refused(Code.NOT_FOUND, "there is no such file")

    # --- versions of contents ----------------------------------------------------------------------------

    def tag(self, row: Inode) -> str:
        """The ETag for the current row of a file or folder. An attempt for ``Runner.retry``."""
        if row.is_dir:
            right = "r" if self.session.read_only else "w"  # apps store the permissions of each file
            return f"{row.ino:x}-{self.versions.known(row.ino):x}-{self.session.history[:8]}{right}"
        return self.tags.tag(row)

    def state(self, ino: int) -> tuple[Inode, str, str]:
        """The row of a file, its ETag, and the hash of its contents. An attempt for ``Runner.retry``."""
        row = self.fs.view.row(ino)
        return row, self.tags.tag(row), self.tags.contents(row)

    async def current(self, ino: int) -> tuple[Inode, str, str]:
        """``state``, after loading what it needs."""
        return await self.fs.runner.retry(self.state, ino)

    async def tagged(self, ino: int) -> tuple[Inode, str]:
        """The current row of a file or folder, and its ETag."""

        def attempt() -> tuple[Inode, str]:
            row = self.fs.view.row(ino)
            return row, self.tag(row)

        return await self.fs.runner.retry(attempt)

    async def read_unchanged(self, fh: int, contents: str, offset: int, size: int) -> Sequence[Buffer]:
        """A range of an open file. Raises Refused(STALE) unless its contents still have this hash."""
        ino = self.fs.handles.file(fh).ino
        before = await self.fs.runner.retry(self.state, ino)
        pieces = await self.fs.views(fh, offset, size)
        if {before[2], (await self.fs.runner.retry(self.state, ino))[2]} != {contents}:
            raise Refused(Code.STALE, "the file was changed while it was read: try again")
        return pieces

    # --- changing ----------------------------------------------------------------------------------------

    def held(self, folder: int, name: bytes) -> Inode | None:
        """What has this name, which no other device can change now. An attempt for ``Runner.change``."""
        self.fs.guard.check_writable(folder)
        entry = self.fs.ledger.rows.name(folder, name)
        if entry is UNKNOWN:
            self.fs.view.row(folder)
            raise NotLoaded(name=(folder, name))
        if not isinstance(entry, Dentry):
            return None
        self.fs.guard.check_writable(folder, entry.ino)
        return self.fs.view.row(entry.ino)

    async def hold(self, folder: int, name: bytes) -> Inode | None:
        """``held``, after waiting for the lease."""
        return await self.fs.runner.change(self.held, folder, name)

    async def make_folder(self, parent: Inode, name: bytes, *, may_exist: bool = False) -> Inode:
        """A new folder; with ``may_exist``, the existing one."""
        try:
            return await self.fs.mkdir(parent.ino, checked_name(name), FOLDER_MODE, caller_in(parent))
        except Refused as error:
            if error.code != Code.EXISTS:
                raise
            if not may_exist:
                error.message = _in_use(name)
                raise
        return await self.find_folder_in(parent, name)

    async def find_folder_in(self, parent: Inode, name: bytes) -> Inode:
        """A folder by its name in another one. Raises Refused."""
        inode = await self.fs.lookup(parent.ino, name)
        if not inode.is_dir:
            raise Refused(Code.NOT_DIR, f"{os.fsdecode(name)} is not a folder")
        return inode

    async def move(
        self, path: Path, folder: Inode, name: bytes, *, replaces: bool = False, check: Check = unconditional
    ) -> None:
        """Move or rename. Raises Refused(EXISTS) if the new name exists, unless it ``replaces`` that."""
        parent = await self.find(path[:-1])
        flags = 0 if replaces else RENAME_NOREPLACE

        def attempt() -> None:
            self.fs.guard.check_writable(parent.ino, folder.ino)
            check()
            self.fs.names.try_move(parent.ino, path[-1], folder.ino, checked_name(name), flags)

        try:
            await self.fs.runner.change(attempt)
        except Refused as error:
            if error.code == Code.EXISTS:
                error.message = _in_use(name)
            raise

    async def delete(
        self, path: Path, check: Check = unconditional, deletion: Deletion | None = None
    ) -> None:
        """Move a file, or a folder with all that is in it, to the trash. ``deletion`` gets the names of a folder."""
        if not path:
            raise Refused(Code.INVALID, "a space cannot be deleted here")
        parent = await self.find(path[:-1])

        def delete_file() -> Inode | None:
            there = self.held(parent.ino, path[-1])
            check()
            if there is not None and there.is_dir:
                return there
            self.fs.names.try_trash(parent.ino, path[-1])
            return None

        if (folder := await self.fs.runner.change(delete_file)) is None:
            return
        if self.space.session.confined:  # guests have no folder for the trash
            removal = Removal(self.fs.names, self.fs.listing, trashed=True, deletion=deletion)
            return await removal.run(parent.ino, path[-1])
        with self.fs.trash_returns.recording(folder.ino, deletion or Deletion()):
            await self.fs.rename(parent.ino, path[-1], FILES, path[-1], 0)

    async def remove(self, parent: Inode, name: bytes, *, trashed: bool = False) -> None:
        """Delete a file, or a folder with all that is in it. ``trashed``: the trash keeps even new ones."""
        await Removal(self.fs.names, self.fs.listing, trashed=trashed).run(parent.ino, name)

    async def copy(self, source: Inode, folder: Inode, name: bytes) -> Inode:
        """Copy a file, or a folder with all that is in it. No bytes are moved: both files refer to the same ones."""
        top = await self._copy_one(source, folder, name)
        if source.is_dir:
            await TreeCopy(self.fs, self._copy_one, source, top).run()
        return top

    async def _copy_one(self, source: Inode, folder: Inode, name: bytes) -> Inode:
        fs, ctx = self.fs, caller_in(folder)
        checked_name(name)
        if source.is_dir:
            return await self.make_folder(folder, name)
        if stat.S_ISLNK(source.mode):
            return await fs.symlink(folder.ino, name, await fs.readlink(source.ino), ctx)
        if not source.is_file:
            raise Refused(Code.NOT_SUPPORTED, f"{os.fsdecode(name)} is not an ordinary file")
        if source.ino in fs.ledger.pendings:  # its row does not count the unsent bytes
            await self.store(source)
        fh, made = await fs.tmpfile(folder.ino, stat.S_IMODE(source.mode), os.O_RDWR, ctx)
        try:
            async with self.opened(source) as taken:
                row, _, contents = await fs.runner.retry(self.state, source.ino)
                await self.clone(taken, fh, 0, row.size)
                await self.read_unchanged(taken, contents, 0, 0)
            await fs.flush(fh)
            await fs.link(made.ino, folder.ino, name)
        finally:
            await fs.release(fh)
        return made

    async def clone(self, taken: int, given: int, offset: int, size: int) -> None:
        """Let a range of the file ``given`` refer to the first ``size`` bytes of the file ``taken``."""
        done = 0
        while done < size:
            count = await self.fs.copy_file_range(
                taken, done, given, offset + done, min(size - done, COPY_BYTES)
            )
            if not count:  # the file has become shorter
                break
            done += count

    async def touch(self, inode: Inode, mtime_ns: int) -> Inode:
        """Set the time of the last change."""
        return await self.fs.setattr(inode.ino, SetattrRequest(mtime_ns=mtime_ns), caller_in(inode))

    async def store(self, inode: Inode) -> None:
        """Wait until all changes of a file or folder, and of all names, are on the servers.

        Raises Denied as soon as the right ends, because nothing is sent any more.
        """
        barriers = self.fs.barriers  # only one caller gets the error of an inode, but many change a folder
        await self._stored(lambda: (barriers.fsync_folder if inode.is_dir else barriers.fsync)(inode.ino))

    async def store_open(self, fh: int) -> None:
        """The same for an open file."""
        await self._stored(lambda: self.fs.fsync(fh, False))

    async def _stored(self, fsync: Callable[[], Awaitable[None]]) -> None:
        try:
            await self.space.eviction.unless_lost(fsync)
        except WasSetAside as error:
            if isinstance(error.refusal, NoRoom):  # a quota was lowered: the user can act on that
                raise error.refusal from error
            raise
        self.check_nothing_dropped()

    def check_nothing_dropped(self) -> None:
        """Raise once all unsent changes were dropped: a caller that asks only now may have made some of them."""
        if (failure := self.fs.aside.lost_all) is not None:
            raise failure.with_traceback(None)


def caller_in(inode: Inode) -> Caller:
    """The user in the place of a program: the owner of this file or folder."""
    return Caller(inode.uid, inode.gid, 0, 0o022)


def _in_use(name: bytes) -> str:
    return f"there is already a file or folder called {os.fsdecode(name)}: choose another name"
