"""Finds, restores and purges the saves on this device's shelf (``filedata/upload/shelf``), which no server has.

A restore first brings back what the servers have. Then a save takes the place of each file that has just come back with
older contents, or gets its name if that is free. It never replaces any other file.

Example: offline, Ann edits thesis.odt, writes a new notes.txt, and deletes their folder. ``cv restore`` gets the folder
and the earlier thesis.odt from the trash. The shelf adds her edit, and notes.txt.
"""

import math
import os
import stat
from collections.abc import Iterable, Sequence
from typing import Final

import trio
from msgspec.structs import replace

from cloudverge_client.filedata.interface import Save
from cloudverge_client.filedata.upload.shelf import KEPT_NS
from cloudverge_client.history.pastfiles import PastFiles, Source, shown
from cloudverge_client.history.restore import Restoring
from cloudverge_client.history.restorejob import Job, Leftovers, Spared
from cloudverge_client.journal.merging.programfiles import database_of, logs_of
from cloudverge_client.metadata.knownpaths import KnownPaths
from cloudverge_client.metadata.momentnames import exact_time, just_before, micros
from cloudverge_client.operations.filesystem import Caller, SetattrRequest
from cloudverge_client.operations.inheritance import inherit_attributes
from cloudverge_client.pacing import paced
from cloudverge_client.space.requests import TrashItem
from cloudverge_client.space.restoreplaces import RestorePlaces
from cloudverge_client.space.vfs import Vfs
from cloudverge_protocol.errors import ChunkFault, CloudVergeError, Code, Denied, NoRoom, Refused, Unavailable
from cloudverge_protocol.extents import clip
from cloudverge_protocol.ids import InodeId
from cloudverge_protocol.inodes import Inode
from cloudverge_protocol.moments import DELETED, at_moment, present
from cloudverge_protocol.operations import RESTORE_NAME

STEP_BYTES: Final = 1 << 20

type Names = tuple[bytes, ...]


def saves_below(vfs: Vfs, path: Names, *, with_logs: bool = False) -> list[Save]:
    """The saves at or below a path, the newest first, each with the path that its folder has now."""
    saves, rows = vfs.content.shelf.saves(), vfs.ledger.rows
    if not saves:
        return []
    folders = {each.parent for each in saves}
    alive = {ino for ino in folders if (node := rows.node(ino)) and node.row and node.row.nlink}
    known = KnownPaths(rows, map(InodeId, alive))
    paths = {ino: known.folder(ino) for ino in alive if known.has_path(ino)}
    moved = (
        replace(each, path=paths[each.parent] + os.path.basename(each.path)) if each.parent in paths else each
        for each in saves
    )
    logs = {(*path[:-1], name) for _, name in logs_of((0, path[-1]))} if path and with_logs else ()
    return [each for each in moved if (names := _names(each))[: len(path)] == path or names in logs]


async def saves_for(vfs: Vfs, path: Names, at_s: float | None) -> list[Save]:
    """The saves that a restore of ``path`` can bring back. A time names only the one that is listed with it."""
    await vfs.shelf_care.follow_purges()
    if at_s is None:
        return saves_below(vfs, path, with_logs=True)
    times = ((each, each.at_ns / 1e9) for each in saves_below(vfs, path) if _names(each) == path)
    return [each for each, then in times if micros(just_before(then)) <= micros(at_s) <= micros(then)][:1]


def last_unsent(saves: Iterable[Save]) -> Save | None:
    """The newest of these saves that a user has deleted. The servers may have seen no file of its deletion."""
    return next((each for each in saves if each.deletion and not each.is_short_lived), None)


def listed(save: Save) -> TrashItem:
    """The row of a save in ``cv trash``."""
    at_s = save.at_ns / 1e9
    return {
        "path": save.path,
        "item": 0,
        "kind": "file",
        "size": save.size,
        "at": at_s,
        "version": exact_time(just_before(at_s)),
        "until": at_s + KEPT_NS / 1e9,
        "user": "",
        "device": "this device only",
    }


class ShelfRestore:
    """The shelf's part of one restore of ``path``, to its own place or to ``to``.

    ``restored`` has the saves that are back, and ``spared`` those that other deletions have left.
    """

    def __init__(
        self, vfs: Vfs, files: PastFiles, restoring: Restoring, path: Names, to: Names | None
    ) -> None:
        self._vfs, self._files, self._restoring = vfs, files, restoring
        self._path, self._to, self._places = path, to, RestorePlaces(vfs, files)
        self._states: dict[int, Inode] = {}  # the state that each file has got from the servers
        self._done, self._failed = set[str](), Leftovers()
        self.restored, self.spared = list[Save](), list[Spared]()

    async def run(
        self, saves: Sequence[Save], jobs: Iterable[Job], left: Leftovers, since_s: float, deletion: int
    ) -> Leftovers:
        """Restore those of the ``saves`` that belong to this restore, after it has done these ``jobs``.

        ``deletion`` is the one that these take back; 0: the servers have none, so the shelf's last one counts.
        Returns what is left then: a file that was ``left`` because its upload had not ended is whole now.
        """
        if not saves:
            return left
        newest = {each.path: each for each in reversed(saves)}.values()
        top = await self._top(jobs, left, is_file=any(_names(each) == self._path for each in saves))
        last = last_unsent(saves) if since_s == math.inf else None
        deletions = {deletion or (last.deletion if last else -1)}
        async for save in paced(newest):
            if self._is_older(await self._files.now(self._place(save, top)), save):
                deletions.add(save.deletion or -1)
        async for save in paced(sorted(newest, key=_names)):  # a database precedes its logs
            is_wanted = _names(save) == self._path or save.deletion in deletions
            is_wanted |= save.at_ns / 1e9 >= since_s and not save.is_short_lived
            place = self._place(save, top)
            try:
                with self._vfs.content.shelf.restoring():
                    await self._restore(save, place, is_wanted)
            except (Refused, NoRoom, ChunkFault) as error:
                self._failed.add(Job(0, 0, b"", shown(place)), error)
        if left.last is not None:
            self._failed.extend((job, left.last) for job in left.jobs if job.path not in self._done)
        return self._failed

    def beside(self, sources: Iterable[Source]) -> list[str]:
        """The paths of the restored saves that are not at or below these sources."""
        tops = {source.path for source in sources} if self.restored else set[Names]()
        paths = ((each.path, _names(each)) for each in self.restored)
        return [
            path for path, names in paths if not any(names[:end] in tops for end in range(len(names) + 1))
        ]

    async def lacking(self, sources: Iterable[Source]) -> list[str]:
        """The paths at or below these sources whose last save this device has had to drop."""
        saved = {each.path: each.at_ns for each in self.restored}
        dropped = [each for each in self._vfs.content.shelf.losses() if each.at_ns > saved.get(each.path, 0)]
        places = {place for each in dropped for place in each.places()}
        inodes, since = set[int](), dict[str, int]()
        async for source in paced(sources if dropped else ()):
            inodes.update({present(source.inode.ino)} & places)
            if (path := shown(source.path)) in places:
                since[path] = source.inode.btime_ns if source.inode.is_dir else source.inode.mtime_ns
        return sorted(
            {each.path for each in dropped if each.path in saved or each.is_lacking_in(inodes, since)}
        )

    async def _top(self, jobs: Iterable[Job], left: Leftovers, *, is_file: bool) -> Names:
        """The place to which the requested path is restored. Notes the version that a single file has got."""
        top = self._path if self._to is None else self._to
        there, job = await self._files.now(top), next(iter(jobs), None)
        if job is not None and job.path == shown((*top, *self._path[-1:])) and self._to is not None:
            top = (*top, *self._path[-1:])
        elif is_file and self._to is not None and there is not None and there.is_dir:
            top = (*top, self._path[-1])
        is_back = is_file and job is not None and not left.jobs and not self._restoring.stayed
        if job is not None and is_back and (there := await self._files.now(top)) and there.is_file:
            self._states[there.ino] = await self._vfs.runner.retry(self._vfs.view.row, job.source)
        return top

    def _place(self, save: Save, top: Names) -> Names:
        names = _names(save)
        if names[: len(self._path)] == self._path:
            return (*top, *names[len(self._path) :])
        return (*top[:-1], top[-1] + names[-1].removeprefix(self._path[-1]))  # a log of the database

    def _is_older(self, there: Inode | None, save: Save) -> bool:
        """Whether this restore has brought back this file, with contents from before the save."""
        state = there and (self._states.get(there.ino) or self._restoring.made.get(there.ino))
        return bool(state and state.is_file and min(state.mtime_ns, state.ctime_ns) <= save.at_ns)

    async def _restore(self, save: Save, place: Names, is_wanted: bool) -> None:
        there, database = await self._files.now(place), (*place[:-1], database_of((0, place[-1]))[1])
        if database != place and (owner := await self._files.now(database)) is not None:
            # A log belongs only beside the state of its database that has just come back. It would damage any other.
            is_wanted = shown(database) in self._done or self._is_older(owner, save)
            if not is_wanted:
                if _names(save) == self._path:
                    self._restoring.stayed.append(shown(database))
                return
        if self._is_older(there, save) or (there is None and is_wanted):
            await self._put(save, await self._folder(place[:-1]), place[-1], there)
            self._done.add(shown(place))
            self.restored.append(save)
        elif there is None and not save.is_short_lived:
            self.spared.append(Spared(save.path, save.at_ns / 1e9))
        elif there and is_wanted and there.ino not in self._states and there.ino not in self._restoring.made:
            self._restoring.stayed.append(shown(place))

    async def _folder(self, path: Names) -> int:
        """The folder at this path. It is brought back, or made anew if the servers have never seen it."""
        try:
            return await self._places.folder(self._restoring, path)
        except Refused as error:
            if error.code != Code.NOT_FOUND or not path:
                raise
        above = await self._vfs.runner.retry(self._vfs.view.row, await self._folder(path[:-1]))
        self._restoring.note(above.ino, path[-1])
        caller = Caller(above.uid, above.gid, 0, 0)
        return (await self._vfs.names.mkdir(above.ino, path[-1], above.mode, caller)).ino

    async def _put(self, save: Save, folder: int, name: bytes, there: Inode | None) -> None:
        """Write the save into a new file, and give that the name when it is whole and uploaded."""
        vfs, restoring, caller = self._vfs, self._restoring, Caller(save.uid, save.gid, 0, 0)
        fh, new = await vfs.files.tmpfile(folder, save.mode, os.O_RDWR, caller)
        try:
            if there is not None:
                await vfs.runner.change(inherit_attributes, vfs.ledger, vfs.view, there.ino, new.ino)
                await vfs.barriers.fsync(there.ino)  # a guest can read only what is committed
            await self._write(save, fh, at_moment(InodeId(save.ino), DELETED) if there is None else there.ino)
            await vfs.runner.change(vfs.attributes.truncate, new.ino, save.size, None)
            changes = SetattrRequest(stat.S_IMODE(save.mode), mtime_ns=save.mtime_ns)
            await vfs.attributes.setattr(new.ino, changes, caller)
            await vfs.content.upload(new.ino)
            # Logs that have come back from the trash belong to the earlier state of this database.
            for _, log in logs_of((folder, name)):
                if (found := await self._files.now((log,), folder)) and found.ino in restoring.made:
                    await restoring.remove(folder, log, found)
            if there is None:
                return await restoring.link(new.ino, folder, name, by_user=True)
            await vfs.names.link(new.ino, folder, own := RESTORE_NAME % there.ino)
            restoring.note(folder, name)
            await vfs.names.rename(folder, own, folder, name, 0)
            restoring.count = max(restoring.count, 1)
            await vfs.names.forget([(there.ino, 1)])
        finally:
            with trio.CancelScope(shield=True):
                await vfs.files.release(fh)
                await vfs.names.forget([(new.ino, 1)])

    async def _write(self, save: Save, fh: int, holder: InodeId) -> None:
        """``holder`` is a file that has the uploaded parts, because a guest may read bytes only through a file."""
        content, write = self._vfs.content, self._vfs.files.write
        for extent in save.extents:
            for start in range(extent.offset, extent.end, STEP_BYTES):
                try:
                    data = await content.read_extent(holder, clip((extent,), start, start + STEP_BYTES)[0])
                except Unavailable, Denied:
                    raise
                except CloudVergeError:
                    raise Refused(
                        Code.NOT_FOUND, "the servers no longer have the uploaded part of its last save"
                    ) from None
                await write(fh, start, data)
        async for start, data in paced(content.shelf.read(save)):
            await write(fh, start, data)


def _names(save: Save) -> Names:
    return tuple(os.fsencode(save.path).split(b"/")[1:])
