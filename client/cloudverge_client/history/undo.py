"""Undoes what a device has done since a time, as ordinary changes (``cv undo``).

The metaserver tells which inode each changed name had, and in which moment each inode is as it was. ``Undo.plan``
compares that with the present (``undoplan`` decides about the names). What others have changed later is left alone, and
so is a file whose earlier state is not kept: damaged contents never get the name of the good ones back.

The order of the steps depends on what is in which folder, and on the quota. So ``Undo.run`` tries those that are
refused again after the others. If names wait for each other, one of them moves aside.
"""

import os
import stat
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from functools import partial
from typing import Final

import trio
from msgspec.structs import replace

from cloudverge_client.filedata.interface import FileData
from cloudverge_client.history.comparing import same_contents, same_state
from cloudverge_client.history.restore import TURN, Restoring
from cloudverge_client.history.restoredlogs import may_be_database
from cloudverge_client.history.undodatabases import Mismatches, concerns_database, places_of
from cloudverge_client.history.undoplan import Kind, NamePlan, Place, Step, Wanted
from cloudverge_client.journal.accept import Ledger
from cloudverge_client.journal.merging.programfiles import LOGS, database_of
from cloudverge_client.metadata.loader import Loader
from cloudverge_client.metadata.virtualfolders import path_of
from cloudverge_client.operations.filesystem import Caller
from cloudverge_client.operations.inodeview import InodeView
from cloudverge_client.operations.leaseguard import LeaseGuard
from cloudverge_client.operations.names import Names
from cloudverge_client.operations.runner import Runner
from cloudverge_protocol.errors import CloudVergeError, Code, Refused
from cloudverge_protocol.ids import ROOT_INODE, InodeId
from cloudverge_protocol.inodes import Inode, root_inode
from cloudverge_protocol.messages import ChangedByReply
from cloudverge_protocol.moments import DELETED, at_moment, moment_of, present
from cloudverge_protocol.operations import RENAME_NOREPLACE

__all__ = ["LEFT_ALONE", "Kind", "Place", "Step", "Undo"]

LEFT_ALONE: Final = (
    Code.NOT_EMPTY,
    Code.NOT_FOUND,
    Code.STALE,
    Code.EXISTS,
    Code.IS_DIR,
    Code.NOT_DIR,
    Code.INVALID,  # a folder would be moved into itself, as long as its sub-folder is above it
    Code.QUOTA,
)
ASIDE: Final = b".cv-undo-%d-%d"
NOT_KEPT: Final = "its state of that time is not kept"
LISTED: Final = "cv history lists those that are"
MISMATCH: Final = (
    "the database and its log would be of different times; "
    "undo their folder for all devices, or use cv restore --at"
)
DEPTH_MAX: Final = 2_048


class Undo:
    """``is_below``: whether the user means this inode. ``top``: the name that the user gave.

    After ``plan``, ``staying`` names what stays because of others.
    """

    def __init__(
        self,
        ledger: Ledger,
        runner: Runner,
        view: InodeView,
        guard: LeaseGuard,
        content: FileData,
        loader: Loader,
        names: Names,
        restoring: Restoring,
        is_below: Callable[[int], Awaitable[bool]],
        top: Place | None = None,
    ) -> None:
        self._ledger, self._runner, self._view, self._guard = ledger, runner, view, guard
        self._content, self._loader = content, loader
        self._names, self._restoring, self._is_below = names, restoring, is_below
        self._top = top
        self.staying: list[str] = []
        self._lost_names: list[Place] = []  # of deleted files whose earlier state is not kept
        self._mismatches: list[Place] = []  # databases
        self._not_kept: dict[int, None] = {}  # existing inodes of that kind
        self._names_in: dict[int, dict[int, bytes]] = {}  # of each folder, by inode
        self._states: dict[int, tuple[int, bool]] = {}
        self._created: set[int] = set()
        self._paths: dict[InodeId, bytes] = {}
        self._old_places: dict[int, Place] = {}
        self._mtimes: dict[int, int] = {}  # that folders get in the end
        self._successors: dict[int, int] = {}  # of deleted folders
        self._aside: dict[Place, bytes] = {}
        self._rewritten: set[int] = set()
        self._to_rewrite: set[int] = set()  # files

    # --- planning ----------------------------------------------------------------------------------------

    async def plan(self, changed: ChangedByReply) -> list[Step]:
        """The steps that lead back, in the order in which ``run`` tries them. The reply must be ``exact``."""
        self._states = {ino: (moment, is_edited) for ino, moment, is_edited in changed.states}
        self._created, self._paths = set(changed.created), dict(changed.places)
        self._old_places = {ino: (parent, name) for parent, name, ino in changed.before if ino}
        theirs = set[int](changed.theirs)
        before = await self._meant({(parent, name): ino for parent, name, ino in changed.before})
        steps, staying = await self._name_steps(before, theirs, set(changed.moved))
        meant = {*before.values(), *[ino for ino in (*self._states, *theirs) if await self._is_below(ino)]}
        meant |= await self._linked_below(meant)
        for ino, mtime_ns in changed.mtimes:
            if ino in meant:
                await self._plan_mtime(ino, mtime_ns)
        edited = [ino for ino, (_, is_edited) in self._states.items() if is_edited and ino in meant]
        rewrites = [step for ino in edited if ino not in theirs and (step := await self._rewrite(ino))]
        self._to_rewrite = {step.now.ino for step in rewrites if step.now and not step.now.is_dir}
        places = {ino: (ino, b"") for ino in theirs.intersection(edited)} | staying
        self.staying = sorted(self._path(*place) for place in places.values())
        # Rewrites come first: after a rename, the history would need another moment to keep the file.
        steps = rewrites + [step._replace(path=self._path(step.parent, step.name)) for step in steps]
        return await self._with_whole_databases(steps, changed)

    async def _with_whole_databases(self, steps: list[Step], changed: ChangedByReply) -> list[Step]:
        """Logs come last, because they must stay as they are if their database does."""
        compare = partial(self._runner.retry, same_contents, self._ledger, self._content)
        mismatches = Mismatches(changed, self._old_places, self._loader, self._named, self._then, compare)
        found = await mismatches.find(steps)
        self._mismatches = list(found)
        left_out = {step for group in found.values() for step in group}
        return sorted((step for step in steps if step not in left_out), key=self._is_log)

    async def _meant(self, before: dict[Place, int]) -> dict[Place, int]:
        """The names below the user's path, now or then, and the other end of a folder's move out of it."""
        meant = {place: ino for place, ino in before.items() if await self._is_below(place[0])}
        if self._top in before:
            now = await self._named(*self._top)
            if before[self._top] or now is None or not now.is_dir:
                meant[self._top] = before[self._top]
        while True:
            inside = set(meant.values())
            more = {place: ino for place, ino in before.items() if place[0] in inside and place not in meant}
            if not more:
                break
            meant |= more
        for place in before.keys() - meant.keys():
            now = await self._named(*place)
            if now is not None and now.is_dir and now.ino in inside:
                meant[place] = 0
        return meant

    async def _linked_below(self, meant: set[int]) -> set[int]:
        """Other edited files with a name below the user's path. An inode knows only one of its folders."""
        if self._top is None or (root := await self._named(*self._top)) is None:
            return set()
        others = {ino for ino, (_, is_edited) in self._states.items() if is_edited} - meant
        below = await self._restoring.tree(*self._top, root) if others else []
        return others.intersection(inode.ino for _, _, inode in below)

    async def _name_steps(
        self, before: dict[Place, int], theirs: set[int], moved: set[int]
    ) -> tuple[list[Step], dict[int, Place]]:
        """Also returns the inodes that stay because of others, each with its place for ``_path``."""
        folders = {parent for parent, _ in before}
        gone = {folder for folder in folders if await self._row(folder) is None}
        named = {place: None if place[0] in gone else await self._named(*place) for place in before}
        found = {place: now for place, now in named.items() if now is not None and now.ino != before[place]}
        leaving = {place: now for place, now in found.items() if now.is_dir or now.ino not in theirs}
        movable, wanted = {now.ino for now in leaving.values()}, dict[Place, Wanted]()
        for place, ino in before.items():
            if not ino or (named[place] is not None and place not in found):
                continue
            if moment := self._states.get(ino, (0,))[0]:  # loads all files of the folder with one request
                await self._named(at_moment(place[0], moment), place[1])
            alive, then = await self._row(ino), await self._then(ino)
            is_elsewhere = ino not in movable and (ino in theirs or ino in moved or self._top is not None)
            if is_elsewhere and alive and then and not alive.is_dir and alive.nlink >= then.nlink:
                alive = None  # it stays where it has gone, and the name gets a copy
            is_damaged = alive is not None and not alive.is_dir and self._states.get(ino, (0, False))[1]
            if then is None and (alive is None or is_damaged):
                if is_damaged:
                    self._not_kept[ino] = None
                else:
                    self._lost_names.append(place)
                if ino not in folders:
                    if place in found and found[place].ino in self._created:  # perhaps its only version
                        del found[place], leaving[place]
                    continue
                then = replace(root_inode(0, 0o700), ino=InodeId(ino))  # what was in it needs a folder
            wanted[place] = Wanted(ino, alive, then)
        found = {place: now for place, now in found.items() if now.ino not in self._not_kept}
        leaving = {place: now for place, now in leaving.items() if place in found}
        plan = NamePlan(wanted, found, leaving, self._created, gone)
        staying = {each.ino: (each.ino, b"") for place, each in wanted.items() if place not in plan.wanted}
        staying |= {now.ino: at for at, now in found.items() if at not in plan.leaving and at not in wanted}
        return plan.steps(), staying

    async def _plan_mtime(self, ino: int, mtime_ns: int | None) -> None:
        then = await self._then(ino)
        row = then or await self._row(ino)
        if mtime_ns is None and then is not None:
            mtime_ns = then.mtime_ns
        if row is not None and row.is_dir and mtime_ns is not None:
            self._mtimes[ino] = mtime_ns

    async def _rewrite(self, ino: int) -> Step | None:
        then, now = await self._then(ino), await self._row(ino)
        if now is None:
            return None
        if then is None:
            self._not_kept[ino] = None
            return None
        if then.is_dir:
            then = replace(then, mtime_ns=self._mtimes.get(ino, now.mtime_ns))
        if await self._runner.retry(same_state, self._ledger, self._view, self._content, then, now):
            return None
        name = os.path.basename(self._paths.get(now.ino, b""))
        if now.is_file and not name:
            with suppress(Refused, KeyError):  # a file with hard links can have left its folder
                name = await self._name_in(now.parent, ino)
        return Step("rewrite", now.parent, name, then, now, path=self._path(ino, b""))

    async def _name_in(self, folder: int, ino: int) -> bytes:
        if folder not in self._names_in:
            self._names_in[folder] = await self._restoring.names_in(folder)
        return self._names_in[folder][ino]

    async def _then(self, ino: int) -> Inode | None:
        """The earlier state. If the inode was only deleted, the trash has it, too."""
        moment, is_edited = self._states.get(ino, (0, True))
        then = await self._whole(at_moment(ino, moment)) if moment else None
        if then is None and not is_edited and await self._row(ino) is None:
            return await self._whole(at_moment(ino, DELETED))
        return then

    async def _whole(self, ino: int) -> Inode | None:
        row = await self._row(ino)
        return None if row is None or row.upload else row

    def _path(self, parent: int, name: bytes) -> str:
        for _ in range(DEPTH_MAX):
            if parent in self._paths or parent not in self._old_places:
                break
            parent, above = self._old_places[parent]
            name = os.path.join(above, name) if name else above
        return path_of(self._paths, InodeId(parent), name)

    async def impossible(self) -> list[str]:
        """What cannot be returned, because its earlier state is not kept. The paths are those of the present."""
        self._names_in.clear()
        told = [f"{await self._path_of_name(*at)}: {NOT_KEPT}; {LISTED}" for at in self._lost_names]
        for ino in self._not_kept:
            path = await self._path_now(ino) or self._path(ino, b"")
            old = await self._path_of_name(*self._old_places[ino]) if ino in self._old_places else path
            told.append(f"{path}: {NOT_KEPT}; {LISTED}" + ("" if old == path else f" for its old name {old}"))
        return told + [f"{await self._path_of_name(*at)}: {MISMATCH}" for at in self._mismatches]

    async def _path_of_name(self, parent: int, name: bytes) -> str:
        folder = await self._path_now(self._successors.get(parent, parent))
        return os.path.join(folder, os.fsdecode(name)) if folder else self._path(parent, name)

    async def _path_now(self, ino: int) -> str:
        """Empty if it is not known. The paths from the metaserver are outdated once a folder was renamed."""
        names: list[bytes] = []
        with suppress(CloudVergeError, KeyError):
            while ino != ROOT_INODE and len(names) < DEPTH_MAX:
                parent = (await self._runner.retry(self._current, ino)).parent
                names.append(await self._name_in(parent, ino))
                ino = parent
            return "/" + os.fsdecode(b"/".join(reversed(names)))
        return ""

    async def _row(self, ino: int) -> Inode | None:
        """None: it has no name."""
        try:
            row = await self._runner.retry(self._current, ino)
        except Refused:
            return None
        return row if row.nlink else None

    def _current(self, ino: int) -> Inode:
        self._guard.check_readable(ino)
        return self._view.row(ino)

    async def _named(self, parent: int, name: bytes) -> Inode | None:
        try:
            return await self._row((await self._names.lookup_real(parent, name)).ino)
        except Refused:
            return None

    # --- running -----------------------------------------------------------------------------------------

    async def run(self, steps: Sequence[Step]) -> list[str]:
        """Do the steps. Returns what could not be done."""
        waiting: dict[Step, CloudVergeError | None] = dict.fromkeys(steps)
        stopped = []
        try:
            while waiting and (await self._try(waiting) or await self._move_aside(waiting)):
                if any(error and error.code == Code.QUOTA for error in waiting.values()):
                    await self._restoring.make_room()
            await self._tidy()
        except CloudVergeError as error:
            waiting = dict.fromkeys(waiting, error)
            stopped.append(f"the times of folders: {error.message}")
        finally:
            await self._restoring.databases.unlock()
        self._names_in.clear()
        aside = [
            f"{self._path(*at)}: its name is {os.fsdecode(name)} now" for at, name in self._aside.items()
        ]
        left = [f"{await self._path_left(step)}: {error.message}" for step, error in waiting.items() if error]
        return list(dict.fromkeys(left)) + aside + stopped

    async def _path_left(self, step: Step) -> str:
        """Where the file of a failed step is, or would be."""
        path = await self._path_now(step.now.ino) if step.now and step.kind in ("rewrite", "rename") else ""
        return path or (
            await self._path_of_name(step.parent, step.name) if step.kind != "rewrite" else step.path
        )

    async def _try(self, waiting: dict[Step, CloudVergeError | None]) -> bool:
        """Returns whether a step was done."""
        steps, staying = list(waiting), set[Place]()
        with_logs = {place for step in steps if self._is_log(step) for place in self._databases_of(step)}
        for count, step in enumerate(steps):
            if count % TURN == 0:
                await trio.lowlevel.checkpoint()
            databases = self._databases_of(step)
            try:
                if self._is_log(step) and databases & staying:
                    raise Refused(Code.STALE, "it stays as it is, because its database does")
                await self._do(step)
                if databases & with_logs and step.kind in ("restore", "replace"):
                    await self._restoring.databases.lock_new(
                        self._successors.get(step.parent, step.parent), step.name
                    )
                del waiting[step]
            except CloudVergeError as error:
                if error.code not in LEFT_ALONE:
                    raise
                waiting[step] = error.with_traceback(None)
                if concerns_database(step) and not self._is_log(step):
                    staying |= databases
            await self._restoring.databases.end_step(
                keeps=bool(databases & with_logs) and step not in waiting
            )
        return len(waiting) < len(steps)

    def _is_log(self, step: Step) -> bool:
        row = step.then or step.now
        return row is not None and row.is_file and places_of(step, self._old_places)[1][1].endswith(LOGS)

    def _databases_of(self, step: Step) -> set[Place]:
        return set(map(database_of, places_of(step, self._old_places)))

    async def _move_aside(self, waiting: dict[Step, CloudVergeError | None]) -> bool:
        """Free the names that steps wait for, if other steps will take their inodes away. Returns whether any was."""
        needed = {
            (self._successors.get(step.parent, step.parent), step.name)
            for step, error in waiting.items()
            if error and error.code == Code.EXISTS
        }
        count = len(self._aside)
        for step, error in waiting.items():
            if step.kind in ("rename", "remove") and step.now and error and error.code != Code.STALE:
                place = _source(step)
                if place in needed and place not in self._aside:
                    name = ASIDE % (step.now.ino, self._ledger.clock_ns())
                    await self._rename(place, (place[0], name))
                    self._aside[place] = name
        return len(self._aside) > count

    async def _tidy(self) -> None:
        for place, name in list(self._aside.items()):
            with suppress(Refused):  # ``run`` reports it
                await self._rename((place[0], name), place)
                del self._aside[place]
        for old, mtime_ns in self._mtimes.items():
            if (folder := await self._row(self._successors.get(old, old))) is not None:
                await self._restoring.set_attributes(folder.ino, folder.ino, mtime_ns)

    async def _do(self, step: Step) -> None:
        kind, then, now = step.kind, step.then, step.now
        place = self._successors.get(step.parent, step.parent), step.name
        if now is not None:
            if kind == "remove" and await self._row(now.ino) is None:
                return  # its program has deleted it
            await self._runner.change(self._check, now)
        if await self._lock_database(step) and now is not None:
            await self._runner.change(self._check, now)  # a transaction may have ended just before the lock
        if then is None:
            assert now is not None
            if now.ino in self._to_rewrite and now.ino not in self._rewritten and kind != "remove":
                raise Refused(Code.STALE, "it keeps this name, because its contents are not back")
            await (self._restoring.link(now.ino, *place) if kind == "link" else self._take_away(step, place))
        elif kind == "rewrite":
            assert now is not None
            if now.is_dir:
                await self._restoring.set_attributes(then.ino, now.ino, then.mtime_ns)
            else:
                await self._restoring.rewrite(then.ino, now.ino)
            self._rewritten.add(now.ino)
        else:
            there = await self._named(*place)
            if there is not None and (now is None or there.ino != now.ino):
                raise Refused(Code.EXISTS, "another file has this name now")
            if then.is_dir:
                self._successors[present(then.ino)] = await self._folder(then, place, there)
            else:
                await self._restoring.put_file(then, *place)

    async def _lock_database(self, step: Step) -> bool:
        """A database that is in use stays as it is, and so do its logs. Returns whether the step may concern one."""
        parent, name = _source(step)
        place, databases = (self._successors.get(parent, parent), name), self._restoring.databases
        try:
            if name.endswith(LOGS):
                await databases.lock(*place)
            elif step.now is not None and may_be_database(step.now):
                await databases.lock_file(step.now.ino, place)
            else:
                return False
        except Refused as error:
            if error.code == Code.BUSY:  # that code would end the other steps, too
                raise Refused(Code.STALE, error.message) from None
            if error.code != Code.NOT_FOUND:  # a file with hard links can outlast its folder
                raise
        return True

    async def _folder(self, then: Inode, place: Place, there: Inode | None) -> int:
        is_kept = moment_of(then.ino)
        if there is not None:
            if is_kept:
                await self._restoring.set_attributes(then.ino, there.ino)
            return there.ino
        if is_kept:
            return await self._restoring.make_folder(then.ino, *place)
        above = await self._runner.retry(self._view.row, place[0])
        self._restoring.note(*place)
        return (
            await self._names.mkdir(*place, stat.S_IMODE(then.mode), Caller(above.uid, above.gid, 0, 0))
        ).ino

    async def _take_away(self, step: Step, to: Place) -> None:
        parent, name = _source(step)
        place = parent, self._aside.get((parent, name), name)
        there = await self._named(*place)
        if there is None or step.now is None or there.ino != step.now.ino:
            raise Refused(Code.STALE, "it was renamed or deleted meanwhile")
        if step.kind == "rename":
            if await self._named(*to) is not None:
                raise Refused(Code.EXISTS, "another file has this name now")
            await self._rename(place, to)
        elif there.ino in self._created or (there.nlink > 1 and not there.is_dir):
            await self._restoring.remove(*place, there)
        else:
            raise Refused(Code.INVALID, "this is the last name of a file that existed before")
        self._aside.pop((parent, name), None)

    async def _rename(self, place: Place, to: Place) -> None:
        self._restoring.note(*place)
        self._restoring.note(*to)
        await self._names.rename(*place, *to, RENAME_NOREPLACE)

    def _check(self, now: Inode) -> None:
        """Take the lease of this file. Raise Refused if it has changed since the plan was made."""
        if not now.is_dir:
            self._guard.check_writable(now.ino)
        row = self._view.shown(self._view.row(now.ino))
        is_changed = row.is_file and (row.size, row.mtime_ns) != (now.size, now.mtime_ns)
        if not row.nlink or (is_changed and now.ino not in self._rewritten):
            raise Refused(Code.STALE, "it was changed meanwhile")


def _source(step: Step) -> Place:
    """The name that a rename or removal takes away."""
    return step.place if step.kind == "rename" else (step.parent, step.name)
