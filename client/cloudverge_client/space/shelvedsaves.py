"""Finds, restores and purges the saves on this device's shelf (``filedata/upload/shelf``), which no server has.

A restore first brings back what the servers have. Then it takes a save by itself only if that is:

- of the inode that has come back, or of the deletion that is taken back;
- of a deletion for which the servers have nothing, so that they have brought back an earlier file of that name;
- what the present file has replaced, if the user asks for the version before that file.

A time alone never makes a save fit: an editor writes its next save before it replaces the last one, and ``cp -p`` sets
any mtime. Any other save is only named, and the user can pick it. A save never replaces a file that was there before.

Example: offline, Ann edits thesis.odt, writes a new notes.txt, and deletes their folder. ``cv restore`` gets the folder
and the earlier thesis.odt from the trash. The shelf adds her edit, and notes.txt.
"""

import math
import os
import stat
from collections.abc import Iterable, Sequence
from contextlib import suppress
from typing import Final

import trio
from msgspec.structs import replace

from cloudverge_client.filedata.interface import Save
from cloudverge_client.filedata.upload.shelf import end_ns
from cloudverge_client.history.pastfiles import PastFiles, Source, shown
from cloudverge_client.history.restore import Restoring
from cloudverge_client.history.restorejob import Job, Leftovers, Spared
from cloudverge_client.history.shelfcare import saves_of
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


async def saves_to_purge(vfs: Vfs, files: PastFiles, path: Names, items: Sequence[int] | None) -> list[Save]:
    """The saves that go with a purge of this path, or of these entries of the trash."""
    if not (saves := vfs.content.shelf.saves()) or items:
        return saves_of(map(present, items or ()), saves)
    inodes = {each.ino for each in saves_below(vfs, path)}
    with suppress(Refused):  # the servers have never seen this path
        versions = await files.versions(path)
        inodes.update(present(each.inode.ino) for each in versions)
        # A listed save under an earlier path can be the only copy of another file, so it stays.
        earlier = {os.fsdecode(each.earlier_path) for each in versions}
        inodes.update(
            each.ino for each in saves_below(vfs, ()) if each.is_short_lived and each.path in earlier
        )
    return saves_of(inodes, saves)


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
        "until": end_ns(save) / 1e9,
        "user": "",
        "device": "this device only",
    }


class ShelfRestore:
    """The shelf's part of one restore of ``path``, to its own place or to ``to``.

    ``before`` is what had ``path`` before the restore. ``restored`` has the saves that are back, ``spared`` those that
    other deletions have left, and ``passed_over`` those whose names have got other contents.
    """

    def __init__(
        self,
        vfs: Vfs,
        files: PastFiles,
        restoring: Restoring,
        path: Names,
        to: Names | None,
        before: Inode | None,
    ) -> None:
        self._vfs, self._files, self._restoring, self._before = vfs, files, restoring, before
        self._path, self._to, self._places = path, to, RestorePlaces(vfs, files)
        self._states: dict[int, Inode] = {}  # the state that each file has got from the servers
        self._deletion, self._stayed = 0, set[str]()
        self._own = set[int]()  # the numbers of the saves whose own inodes have come back
        self._done, self._failed = dict[str, Save](), Leftovers()
        self.restored, self.passed_over, self.spared = list[Save](), list[Save](), list[Spared]()

    async def run(
        self, saves: Sequence[Save], jobs: Iterable[Job], left: Leftovers, since_s: float, deletion: int
    ) -> Leftovers:
        """Restore those of the ``saves`` that belong to this restore, after it has done these ``jobs``.

        ``deletion`` is the one that these take back; 0: the servers have none, so the shelf's last one counts.
        Returns what is left then: a file that was ``left`` because its upload had not ended is whole now.
        """
        if not saves:
            return left
        top = await self._top(jobs, left, is_file=any(_names(each) == self._path for each in saves))
        last = last_unsent(saves) if since_s == math.inf else None
        self._deletion, fitting = deletion if since_s == math.inf else 0, dict[str, Save]()
        async for save in paced(saves):
            state = self._state(await self._files.now(self._place(save, top)))
            if state is not None and self._follows(save, state):
                fitting.setdefault(save.path, save)
                self._own.update([save.number] if save.ino == present(state.ino) else ())
        deletions = {
            deletion or (last.deletion if last else 0),
            *(each.deletion for each in fitting.values()),
        }
        deletions.discard(0)
        tried = set[str]()
        async for save in paced(sorted(saves, key=_names)):  # a database precedes its logs
            is_wanted = _names(save) == self._path or save.deletion in deletions
            is_wanted |= save.at_ns / 1e9 >= since_s and not save.is_short_lived
            place = self._place(save, top)
            if shown(place) in self._done or save.path in tried:
                continue
            try:
                with self._vfs.content.shelf.restoring():
                    await self._restore(save, place, is_wanted, fits=fitting.get(save.path) is save)
            except (Refused, NoRoom, ChunkFault) as error:
                tried.add(save.path)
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

    def _state(self, there: Inode | None) -> Inode | None:
        """The state of the past that this restore has brought back into this file, if any."""
        state = there and (self._states.get(there.ino) or self._restoring.made.get(there.ino))
        return state if state and state.is_file else None

    def _follows(self, save: Save, state: Inode) -> bool:
        """Whether the save must take the place of this state from the servers. The module lists the cases."""
        # No program can set the ctime back. A later one shows that the servers have newer contents, or another file.
        if state.ctime_ns > save.at_ns:
            return False
        is_own, is_asked = save.ino == present(state.ino), _names(save) == self._path
        if not save.deletion:
            is_previous = is_asked and self._before is not None and self._before.ino == save.replaced_by
            return is_own or (is_previous and present(state.ino) != save.replaced_by)
        # A file outlives its deletion if another device has changed it, and can then be deleted again.
        return self._deletion <= 0 or self._deletion == save.deletion or (is_asked and not is_own)

    def _is_log_of(self, log: Save, place: Names, database: Inode) -> bool:
        """Whether this log belongs to a database that has just come back to ``place``. It would damage any other."""
        if (save := self._done.get(shown(place))) is not None:
            return 0 < log.deletion == save.deletion or {log.number, save.number} <= self._own
        is_own = 0 < log.deletion == self._deletion or log.number in self._own
        return is_own and self._state(database) is not None

    async def _restore(self, save: Save, place: Names, is_wanted: bool, *, fits: bool) -> None:
        there, database = await self._files.now(place), (*place[:-1], database_of((0, place[-1]))[1])
        is_asked = _names(save) == self._path
        is_back = there is not None and (there.ino in self._states or there.ino in self._restoring.made)
        if database != place and (owner := await self._files.now(database)) is not None:
            if not self._is_log_of(save, database, owner):
                self._restoring.stayed.extend([shown(database)] if is_asked else ())
                self.passed_over += [] if save.is_short_lived else [save]
                return
            is_wanted = True
        if is_wanted if there is None else fits:
            await self._put(save, await self._folder(place[:-1]), place[-1], there)
            self._done[shown(place)] = save
            self.restored.append(save)
        elif there is None:
            self.spared += [] if save.is_short_lived else [Spared(save.path, save.at_ns / 1e9)]
        elif is_back:
            self.passed_over += [] if save.is_short_lived else [save]
        elif is_wanted and shown(place) not in self._stayed:
            self._stayed.add(shown(place))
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
            if there is not None:
                now, state = await self._files.now((name,), folder), self._state(there) or there
                if now is None or (now.ino, now.mtime_ns) != (there.ino, state.mtime_ns):
                    raise Refused(
                        Code.BUSY, "the file was changed meanwhile, so its last save stays on this device"
                    )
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
