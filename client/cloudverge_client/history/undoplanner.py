"""Plans the steps of ``cv undo`` for one part of a device's changes, by comparing them with the present.

A large undo is divided into parts (``undoparts``). The first part, the *frame*, has the changes of folders.

What others have changed later is left alone. So is an edited file whose earlier state is not kept: it does not even get
its old name back, under which its damaged contents would pass for the good ones. ``undoplan`` decides about the names.
"""

import os
from collections.abc import Awaitable, Callable, Collection, Iterable, Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from typing import NamedTuple

from msgspec.structs import replace

from cloudverge_client.history.undodatabases import Mismatches, places_of
from cloudverge_client.history.undolog import Changes
from cloudverge_client.history.undoplan import NamePlan, Place, Step, Wanted, as_links
from cloudverge_client.history.undorows import UndoRows
from cloudverge_client.journal.merging.programfiles import LOGS
from cloudverge_client.metadata.loader import Loader
from cloudverge_client.pacing import paced
from cloudverge_protocol.errors import Code, Refused
from cloudverge_protocol.ids import InodeId
from cloudverge_protocol.inodes import Inode, root_inode
from cloudverge_protocol.moments import DELETED, at_moment

Compare = Callable[[Inode, Inode], Awaitable[bool]]


class Scope(NamedTuple):
    """The path that the user wants undone.

    ``is_below`` tells whether an inode is at or below the path, and ``top`` is the folder and name at which the path
    ends.
    """

    is_below: Callable[[int], Awaitable[bool]]
    top: Place | None = None


class Folders(NamedTuple):
    """The folders of which one part must know because of the other parts.

    ``needed`` has the folders with names to undo, ``inside`` those that were below the user's path, and ``returning``
    the deleted ones that come back.
    """

    needed: Collection[int] = ()
    inside: Collection[int] = ()
    returning: Collection[int] = ()


class Failure(NamedTuple):
    """Why a step was refused."""

    code: Code
    message: str


@dataclass(slots=True)
class Plan:
    """One part of an undo. It has only plain values, so that a large undo can store it on the disk."""

    # The steps that are not done, in the order in which they are tried, each with its last failure.
    waiting: dict[Step, Failure | None] = field(default_factory=dict)
    created: set[int] = field(default_factory=set)
    old_places: dict[int, Place] = field(default_factory=dict)
    paths: dict[InodeId, bytes] = field(default_factory=dict)  # the paths from before the undo
    mtimes: dict[int, int] = field(default_factory=dict)  # the mtime that each folder gets in the end
    # Files that must be rewritten before they get their names back.
    to_rewrite: set[int] = field(default_factory=set)
    # The earlier states of the *doubtful* files: edited files whose inode may belong to another item by now. Such a
    # file gets its old contents back in place only if it is still the same item (I39).
    doubtful: dict[int, Inode] = field(default_factory=dict)
    # The doubtful files that got new contents while they lacked one of their original names.
    edited_elsewhere: set[int] = field(default_factory=set)
    # The doubtful files whose earlier names have got a copy instead.
    copied: set[int] = field(default_factory=set)
    rewritten: set[int] = field(default_factory=set)
    aside: dict[Place, bytes] = field(default_factory=dict)
    # What stays because other devices have changed it: a folder and a name, or an inode and an empty name.
    staying: list[Place] = field(default_factory=list)
    # The names of deleted files whose earlier state is not kept.
    lost_names: list[Place] = field(default_factory=list)
    not_kept: dict[int, None] = field(default_factory=dict)  # existing inodes whose earlier state is not kept
    # Databases that stay, because their logs would be of another time.
    mismatches: list[Place] = field(default_factory=list)

    def is_log(self, step: Step) -> bool:
        """Whether a step is about a file that will have the name of a database's log."""
        row = step.then or step.now
        return row is not None and row.is_file and places_of(step, self.old_places)[1][1].endswith(LOGS)


class Planner:
    """Plans one part. ``places`` asks the metaserver for paths.

    ``emptied`` counts the names that the other parts remove from each folder. ``doubtful`` has the inodes of
    ``Plan.doubtful``, each with whether it is in ``Plan.edited_elsewhere``.
    """

    def __init__(
        self,
        rows: UndoRows,
        loader: Loader,
        same_state: Compare,
        same_contents: Compare,
        places: Callable[[Iterable[InodeId]], Awaitable[dict[InodeId, bytes]]],
        doubtful: Mapping[int, bool],
        scope: Scope,
        changed: Changes,
        folders: Folders,
        emptied: Mapping[int, int] | None = None,
    ) -> None:
        self._rows, self._loader, self._places, self._doubtful = rows, loader, places, doubtful
        self._same_state, self._same_contents = same_state, same_contents
        self._scope, self._changed, self._folders, self._emptied = scope, changed, folders, emptied
        self._states: dict[int, tuple[int, bool]] = {
            ino: (moment, edited) for ino, moment, edited in changed.states
        }
        old_places: dict[int, Place] = {ino: (parent, name) for parent, name, ino in changed.before if ino}
        self._plan = Plan(created=set(changed.created), old_places=old_places)

    async def folders(self) -> Folders:
        """Plan only the names of the frame, and return the folders on which the other parts can rely."""
        before = await self._meant()
        names, _ = await self._name_steps(before, set(self._changed.theirs), set(self._changed.moved))
        return self._folders._replace(inside=set(before.values()), returning=names.restored_folders())

    async def plan(self) -> tuple[Plan, NamePlan]:
        """Returns the plan of this part, and its decisions about the names, on which other parts depend."""
        changed, plan, theirs = self._changed, self._plan, set[int](self._changed.theirs)
        before = await self._meant()
        names, staying = await self._name_steps(before, theirs, set(changed.moved))
        meant = {ino async for ino in paced((*self._states, *theirs)) if await self._scope.is_below(ino)}
        meant.update(before.values())
        meant |= await self._linked_below(meant)
        async for ino, mtime_ns in paced(changed.mtimes):
            if ino in meant:
                await self._plan_mtime(ino, mtime_ns)
        edited = [ino for ino, (_, is_edited) in self._states.items() if is_edited and ino in meant]
        plan.staying = list(({ino: (ino, b"") for ino in theirs.intersection(edited)} | staying).values())
        places = *before, *plan.staying, *(plan.old_places.values() if before else ())
        shown = *(parent for parent, _ in places), *edited, *plan.not_kept
        plan.paths = await self._places(map(InodeId, shown))
        rewrites = [
            step async for ino in paced(edited) if ino not in theirs and (step := await self._rewrite(ino))
        ]
        steps = self._in_order(rewrites, names.steps())
        plan.waiting = dict.fromkeys(await self._with_whole_databases(steps))
        return plan, names

    def _in_order(self, rewrites: list[Step], names: list[Step]) -> list[Step]:
        """Order the steps.

        Rewrites, which restore contents in place, come first. Each makes the history keep the present file, and that
        would need another snapshot after a rename.

        But a doubtful file must get its name, and so its item, back first. Otherwise the links of another file would
        give out its old contents. Its rewrite follows at once, before other steps use the quota. If the file was edited
        under another name, only the removals precede its rewrite.
        """
        plan, steps, late = self._plan, list[Step](), dict[int, Step]()
        for step in rewrites:
            assert step.now is not None
            assert step.then is not None
            if step.now.is_file and step.now.ino in self._doubtful:
                late[step.now.ino], plan.doubtful[step.now.ino] = step, step.then
            else:
                steps.append(step)
                plan.to_rewrite.update(() if step.now.is_dir else (step.now.ino,))
        plan.edited_elsewhere = {ino for ino in late if self._doubtful[ino]}
        names = list(as_links(names, plan.edited_elsewhere))
        others = [step for step in names if step.kind != "remove"]
        steps += (step for step in names if step.kind == "remove")
        steps += map(late.pop, sorted(plan.edited_elsewhere))
        last = {step.now.ino: step for step in others if step.now}
        for step in others:
            steps.append(step)
            if step.now and last[step.now.ino] is step and step.now.ino in late:
                steps.append(late.pop(step.now.ino))
        return [*steps, *late.values()]

    async def _with_whole_databases(self, steps: list[Step]) -> list[Step]:
        """Drop the steps that would put a sqlite database beside logs of another time.

        The steps for logs move to the end, because a log must stay as it is if the step for its database fails.
        """
        mismatches = Mismatches(
            self._changed,
            self._plan.old_places,
            self._loader,
            self._rows.named,
            self._then,
            self._same_contents,
        )
        found = await mismatches.find(steps)
        self._plan.mismatches = list(found)
        left_out = {step for group in found.values() for step in group}
        return sorted((step for step in steps if step not in left_out), key=self._plan.is_log)

    async def _meant(self) -> dict[Place, int]:
        """The changed names that the undo covers, each with its earlier inode.

        These are the names that are or were below the user's path, and the new name of a folder that was moved out of
        it.
        """
        before: dict[Place, int] = {(parent, name): ino for parent, name, ino in self._changed.before}
        meant = {
            place: ino
            async for place, ino in paced(before.items())
            if place[0] in self._folders.inside or await self._scope.is_below(place[0])
        }
        if (top := self._scope.top) in before:
            now = await self._rows.named(*top)
            if before[top] or now is None or not now.is_dir:
                meant[top] = before[top]
        while True:
            inside = set(meant.values())
            more = {place: ino for place, ino in before.items() if place[0] in inside and place not in meant}
            if not more:
                break
            meant |= more
        for place in before.keys() - meant.keys() if inside else ():
            now = await self._rows.named(*place)
            if now is not None and now.is_dir and now.ino in inside:
                meant[place] = 0
        return meant

    async def _linked_below(self, meant: set[int]) -> set[int]:
        """The edited files outside ``meant`` that have a hard link below the user's path.

        ``Scope.is_below`` misses them, because it follows the one folder that a file's row names.
        """
        top, others = (
            self._scope.top,
            {ino for ino, (_, is_edited) in self._states.items() if is_edited} - meant,
        )
        if top is None or not others or (root := await self._rows.named(*top)) is None:
            return set()
        return others.intersection(await self._rows.linked_below(top[0], root))

    async def _name_steps(
        self, before: dict[Place, int], theirs: set[int], moved: set[int]
    ) -> tuple[NamePlan, dict[int, Place]]:
        """Decide about the names.

        Also returns the inodes that stay because of other devices, each with a place to show.
        """
        folders = {parent for parent, _ in before}
        gone = {folder for folder in folders if await self._rows.row(folder) is None}
        named = {place: None if place[0] in gone else await self._rows.named(*place) for place in before}
        found = {place: now for place, now in named.items() if now is not None and now.ino != before[place]}
        leaving = {place: now for place, now in found.items() if now.is_dir or now.ino not in theirs}
        movable, wanted = {now.ino for now in leaving.values()}, dict[Place, Wanted]()
        lacking = {at: ino for at, ino in before.items() if ino and (named[at] is None or at in found)}
        # A lookup loads the folder in that snapshot, and much of the tree below it. Outer folders usually have lower
        # numbers. In the order of ``rm -r``, each level would load all deeper ones again.
        for (parent, name), ino in sorted(lacking.items()):
            if moment := self._states.get(ino, (0,))[0]:
                await self._rows.named(at_moment(parent, moment), name)
        for place, ino in lacking.items():
            alive, then = await self._rows.row(ino), await self._then(ino)
            is_elsewhere = ino not in movable and (
                ino in theirs or ino in moved or self._scope.top is not None
            )
            if is_elsewhere and alive and then and not alive.is_dir and alive.nlink >= then.nlink:
                alive = None  # the inode keeps its new name, and the old name gets a copy
            is_damaged = alive is not None and not alive.is_dir and self._states.get(ino, (0, False))[1]
            if then is None and (alive is None or is_damaged):
                if is_damaged:
                    self._plan.not_kept[ino] = None
                else:
                    self._plan.lost_names.append(place)
                if ino not in folders and ino not in self._folders.needed:
                    # Do not remove a new file that has taken this name: it may be the only version of the lost one.
                    if place in found and found[place].ino in self._plan.created:
                        del found[place], leaving[place]
                    continue
                # The folder's own state is not kept, but its contents need a folder, so make a plain one.
                then = replace(root_inode(0, 0o700), ino=InodeId(ino))
            wanted[place] = Wanted(ino, alive, then)
        found = {place: now for place, now in found.items() if now.ino not in self._plan.not_kept}
        leaving = {place: now for place, now in leaving.items() if place in found}
        plan = NamePlan(
            wanted, found, leaving, self._plan.created, gone, self._folders.returning, self._emptied
        )
        staying = {each.ino: (each.ino, b"") for place, each in wanted.items() if place not in plan.wanted}
        staying |= {now.ino: at for at, now in found.items() if at not in plan.leaving and at not in wanted}
        return plan, staying

    async def _plan_mtime(self, ino: int, mtime_ns: int | None) -> None:
        then = await self._then(ino)
        row = then or await self._rows.row(ino)
        if mtime_ns is None and then is not None:
            mtime_ns = then.mtime_ns
        if row is not None and row.is_dir and mtime_ns is not None:
            self._plan.mtimes[ino] = mtime_ns

    async def _rewrite(self, ino: int) -> Step | None:
        then, now = await self._then(ino), await self._rows.row(ino)
        if now is None:
            return None
        if then is None:
            self._plan.not_kept[ino] = None
            return None
        if then.is_dir:
            then = replace(then, mtime_ns=self._plan.mtimes.get(ino, now.mtime_ns))
        if await self._same_state(then, now):
            return None
        name = os.path.basename(self._plan.paths.get(now.ino, b""))
        if now.is_file and not name:
            with suppress(Refused, KeyError):  # a file with hard links can have left its folder
                name = await self._rows.name_in(now.parent, ino)
        return Step("rewrite", now.parent, name, then, now)

    async def _then(self, ino: int) -> Inode | None:
        """The earlier state. If the inode was only deleted, the trash has it, too."""
        moment, is_edited = self._states.get(ino, (0, True))
        then = await self._whole(at_moment(ino, moment)) if moment else None
        if then is None and not is_edited and await self._rows.row(ino) is None:
            return await self._whole(at_moment(ino, DELETED))
        return then

    async def _whole(self, ino: int) -> Inode | None:
        row = await self._rows.row(ino)
        return None if row is None or row.upload else row
