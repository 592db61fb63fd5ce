"""Undoes what a device has done since a time, as ordinary changes (``cv undo``).

The oplog tells which inode each changed name had, and which snapshot has the earlier state of each inode. ``undoparts``
divides these changes into parts, ``undoplanner`` plans each, and ``undosteps`` does its steps. The first part, the
*frame*, has the changes of folders. All parts are planned before the first change, and only the frame and one other
part are in memory at a time.

Example: ``rm -r photos`` has deleted 200,000 files. The frame brings back the folders, and then each of a hundred parts
its files. With a new folder it is the other way round: the frame can remove it only after the other parts have emptied
it. So the parts take turns until no step succeeds any more.
"""

import os
from collections import ChainMap, Counter
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from functools import partial
from heapq import nsmallest
from typing import Final

from cloudverge_client.filedata.interface import FileData
from cloudverge_client.history.comparing import same_contents, same_state
from cloudverge_client.history.restore import Restoring
from cloudverge_client.history.undoparts import FRAME, UndoParts
from cloudverge_client.history.undoplan import Kind, Place, Step
from cloudverge_client.history.undoplanner import Failure, Folders, Plan, Planner, Scope
from cloudverge_client.history.undorows import DEPTH_MAX, UndoRows
from cloudverge_client.history.undosteps import LEFT_ALONE, Stepping
from cloudverge_client.journal.accept import Ledger
from cloudverge_client.metadata.loader import Loader
from cloudverge_client.metadata.virtualfolders import path_of
from cloudverge_client.operations.inodeview import InodeView
from cloudverge_client.operations.leaseguard import LeaseGuard
from cloudverge_client.operations.listing import Listing
from cloudverge_client.operations.names import Names
from cloudverge_client.operations.runner import Runner
from cloudverge_client.pacing import paced
from cloudverge_client.progress import Progress, begin_work
from cloudverge_client.scratch import ScratchList, ScratchMap
from cloudverge_protocol.errors import CloudVergeError, Code
from cloudverge_protocol.ids import InodeId

__all__ = ["LEFT_ALONE", "Kind", "Place", "Step", "Summary", "Undo"]

SHOWN_MAX: Final = 1_000  # the most steps, and the most paths that stay, in a summary
NOT_KEPT: Final = "its state of that time is not kept"
LISTED: Final = "cv history lists those that are"
MISMATCH: Final = (
    "the database and its log would be of different times; "
    "undo their folder for all devices, or use cv restore --at"
)


@dataclass(slots=True)
class Summary:
    """What an undo will do: ``count`` steps, while ``theirs`` files stay because other devices have changed them.

    ``steps`` lists the first steps, and ``staying`` the first paths that stay. ``names_top`` says whether the path that
    the user gave was itself created, replaced or removed.
    """

    count: int = 0
    theirs: int = 0
    steps: list[tuple[Kind, str]] = field(default_factory=list)
    staying: list[str] = field(default_factory=list)
    names_top: bool = False


class Undo:
    """One undo."""

    def __init__(
        self,
        ledger: Ledger,
        runner: Runner,
        view: InodeView,
        guard: LeaseGuard,
        content: FileData,
        loader: Loader,
        names: Names,
        listing: Listing,
        restoring: Restoring,
    ) -> None:
        rows = self._rows = UndoRows(runner, view, guard, names, listing)
        self._restoring, self._summary = restoring, Summary()
        self._successors: dict[int, int] = {}  # the new inode of each deleted folder that is back
        self._mtimes: dict[int, int] = {}  # the mtime that each folder gets in the end
        self._frame, self._others = Plan(), ScratchMap[int, Plan](1)
        self._order: list[int] = []  # the numbers of the parts, in the order in which they run
        self._planner = partial(
            Planner,
            rows,
            loader,
            partial(runner.retry, same_state, ledger, view, content),
            partial(runner.retry, same_contents, ledger, content),
        )
        self._stepping: Callable[[Plan, Progress], Stepping] = partial(
            Stepping, ledger, runner, view, guard, names, rows, restoring, self._successors
        )

    async def plan(self, parts: UndoParts, scope: Scope) -> Summary:
        """Plan the steps of the undo, without changing anything."""
        planner, frame = partial(self._planner, parts.places, parts.doubtful, scope), await parts.part(FRAME)
        own = Folders(needed=parts.groups.undone_in if parts.others else ())
        folders = await planner(frame, own).folders() if parts.others else Folders()
        self._summary.names_top = any(each[:2] == scope.top for each in frame.before)
        while True:
            emptied = await self._plan_others(parts, scope, folders._replace(needed=()))
            self._frame, names = await planner(frame, own, emptied).plan()
            # A deleted folder may get its name back only because other parts empty a new folder with that name. Then
            # its files must return, too, so plan again.
            if not parts.others or names.restored_folders() <= set(folders.returning):
                break
            folders = folders._replace(returning=names.restored_folders().union(folders.returning))
        # Undo the newest changes first: what they have added may use the quota that earlier deletions had freed.
        self._order = [FRAME, *reversed(parts.others)]
        async for plan in paced(self._plans()):
            self._sum_up(plan)
        return self._summary

    async def _plan_others(self, parts: UndoParts, scope: Scope, folders: Folders) -> Counter[int]:
        """Plan all parts but the frame.

        Returns how many names they remove from each folder, less those that they add.
        """
        emptied, progress = Counter[int](), begin_work("comparing", len(parts.others) + 1)
        for number in parts.others:
            changed = await parts.part(number)
            self._summary.names_top |= any(each[:2] == scope.top for each in changed.before)
            self._others[number], names = await self._planner(
                parts.places, parts.doubtful, scope, changed, folders
            ).plan()
            emptied.update(names.emptied())
            progress.done += 1
        return emptied

    def _sum_up(self, plan: Plan) -> None:
        summary = self._summary
        summary.count, summary.theirs = summary.count + len(plan.waiting), summary.theirs + len(plan.staying)
        shown = list(plan.waiting)[: SHOWN_MAX - len(summary.steps)]
        summary.steps += ((step.kind, self._path_before(plan, step)) for step in shown)
        staying = [self._path(plan, *place) for place in plan.staying]
        summary.staying = nsmallest(SHOWN_MAX, summary.staying + staying)
        self._mtimes |= plan.mtimes

    def _plans(self) -> Iterator[Plan]:
        return map(self._plan_of, self._order)

    def _plan_of(self, number: int) -> Plan:
        return self._frame if number == FRAME else self._others[number]

    async def run(self) -> ScratchList[str]:
        """Do the steps. Returns what could not be done."""
        progress, stop = begin_work("undoing", self._summary.count), None
        try:
            await self._take_turns(progress)
            await self._tidy(progress)
        except CloudVergeError as error:
            stop = Failure(error.code, error.message)
        finally:
            await self._restoring.databases.unlock()
        self._rows.forget_names()
        told = ScratchList[str]()
        for plan in self._plans():
            failures = ((step, stop or own) for step, own in plan.waiting.items())
            left = [
                f"{await self._path_left(plan, step)}: {why.message}"
                async for step, why in paced(failures)
                if why
            ]
            told.extend(dict.fromkeys(left))
            told.extend(
                f"{self._path(plan, *at)}: its name is {os.fsdecode(name)} now"
                for at, name in plan.aside.items()
            )
        told.extend([f"the times of folders: {stop.message}"] if stop else [])
        return told

    async def _take_turns(self, progress: Progress) -> None:
        due = self._order
        while due:
            done, unfinished, lacks_room = progress.done, [], False
            for number in due:
                plan = self._plan_of(number)
                try:
                    await self._stepping(plan, progress).run()
                finally:
                    self._keep(number, plan)
                unfinished += [number] if plan.waiting else []
                lacks_room |= any(why and why.code == Code.QUOTA for why in plan.waiting.values())
            goes_on = len(self._order) > 1 and (
                progress.done > done or await self._move_aside(unfinished, progress)
            )
            due = unfinished if goes_on else []
            if due and lacks_room:
                await self._restoring.make_room()

    async def _move_aside(self, numbers: list[int], progress: Progress) -> bool:
        """Rename files that occupy names for which steps of any part wait. Returns whether a file was renamed.

        The files of a deleted folder may return into an existing folder with the same path. Steps of different parts
        can then need each other's names.
        """
        needed, has_moved = set[Place](), False
        async for number in paced(numbers):
            needed |= self._stepping(self._plan_of(number), progress).needed_names()
        for number in numbers if needed else ():
            plan = self._plan_of(number)
            try:
                has_moved |= await self._stepping(plan, progress).move_aside(needed)
            finally:
                self._keep(number, plan)
        return has_moved

    def _keep(self, number: int, plan: Plan) -> None:
        if number != FRAME:
            self._others[number] = plan

    async def _tidy(self, progress: Progress) -> None:
        async for number in paced(self._order):
            if (plan := self._plan_of(number)).aside:
                try:
                    await self._stepping(plan, progress).put_back()
                finally:
                    self._keep(number, plan)
        async for old, mtime_ns in paced(self._mtimes.items()):
            if (folder := await self._rows.row(self._successors.get(old, old))) is not None:
                await self._restoring.set_attributes(folder.ino, folder.ino, mtime_ns)
                await self._restoring.notices.keep_short()

    async def impossible(self) -> ScratchList[str]:
        """A message for each file that cannot be undone, with its present path.

        Either its earlier state is not kept, or it is a sqlite database that would not match its logs.
        """
        self._rows.forget_names()
        told = ScratchList[str]()
        async for plan in paced(self._plans()):
            async for at in paced(plan.lost_names):
                told.append(f"{await self._path_of_name(plan, *at)}: {NOT_KEPT}; {LISTED}")
            async for ino in paced(plan.not_kept):
                path = await self._rows.path_now(ino) or self._path(plan, ino, b"")
                old = (
                    await self._path_of_name(plan, *plan.old_places[ino]) if ino in plan.old_places else path
                )
                told.append(
                    f"{path}: {NOT_KEPT}; {LISTED}" + ("" if old == path else f" for its old name {old}")
                )
            told.extend([f"{await self._path_of_name(plan, *at)}: {MISMATCH}" for at in plan.mismatches])
        return told

    def _path(self, plan: Plan, parent: int, name: bytes) -> str:
        """The path before the undo. A deleted folder has the one that it will get."""
        paths, old_places = (
            ChainMap(plan.paths, self._frame.paths),
            ChainMap(plan.old_places, self._frame.old_places),
        )
        for _ in range(DEPTH_MAX):
            if parent in paths or parent not in old_places:
                break
            parent, above = old_places[parent]
            name = os.path.join(above, name) if name else above
        return path_of(paths, InodeId(parent), name)

    def _path_before(self, plan: Plan, step: Step) -> str:
        if step.kind == "rewrite" and step.now is not None:
            return self._path(plan, step.now.ino, b"")
        return self._path(plan, step.parent, step.name)

    async def _path_of_name(self, plan: Plan, parent: int, name: bytes) -> str:
        folder = await self._rows.path_now(self._successors.get(parent, parent))
        return os.path.join(folder, os.fsdecode(name)) if folder else self._path(plan, parent, name)

    async def _path_left(self, plan: Plan, step: Step) -> str:
        """Where the file of a failed step is, or would be."""
        path = (
            await self._rows.path_now(step.now.ino) if step.now and step.kind in ("rewrite", "rename") else ""
        )
        if step.kind == "rewrite":
            return path or self._path_before(plan, step)
        return path or await self._path_of_name(plan, step.parent, step.name)
