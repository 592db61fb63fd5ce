"""Collects what other devices change, for programs that watch files with inotify.

``RemoteChanges`` calls ``note`` before it forgets the old rows, and ``taken_in`` when the new ones are there. Nothing
else waits for this class. It remembers the *former state*: how each name was before its first change. So many changes
of one name count as one. To limit the memory, a folder with more than PER_FOLDER_MAX changes is only noted as
*crowded*.

``events`` compares the former state with the present one. It reads unknown rows from the metaserver without storing
them, which needs no lease. It lists a folder as a program would only to find a file's name, or the names that were
added during a gap in the oplog (``missed``).
"""

from collections import Counter
from collections.abc import Collection, Iterable, Iterator, Mapping
from contextlib import suppress
from typing import Final

import trio
from msgspec.structs import replace

from cloudverge_client.journal.accept import Ledger
from cloudverge_client.journal.subscribers import Subscriber
from cloudverge_client.metadata.cache import UNKNOWN
from cloudverge_client.metadata.knownpaths import KnownPaths
from cloudverge_client.metadata.loader import Loader
from cloudverge_client.metadata.workingset import NotLoaded
from cloudverge_client.operations.context import NotFresh
from cloudverge_client.operations.inodeview import InodeView
from cloudverge_client.operations.leaseguard import LeaseGuard
from cloudverge_client.operations.runner import Runner
from cloudverge_client.otherdevices.foreignevents import (
    Event,
    Kind,
    Place,
    State,
    changes_in_place,
    difference,
    events_between,
)
from cloudverge_client.otherdevices.formerlistings import FormerListing, FormerListings
from cloudverge_client.otherdevices.ownchanges import WRITTEN, OwnChanges, attributes_set_by
from cloudverge_client.otherdevices.postponedwrites import PostponedWrites
from cloudverge_protocol.errors import CloudVergeError, Refused
from cloudverge_protocol.ids import ROOT_INODE, InodeId
from cloudverge_protocol.inodes import Dentry, Inode
from cloudverge_protocol.operations import CloneRange, Operation
from cloudverge_protocol.touched import Touched, inodes_met, names_met

# If one report of changes has more rows, the mount was away for long, and programs are told nothing.
TOUCHED_MAX: Final = 50_000
PER_FOLDER_MAX: Final = 500
CHANGES_MAX: Final = 1000
# The most names in unwatched folders that are checked, because a watched file may have been moved there.
ELSEWHERE_MAX: Final = 100
FOLDERS_MAX: Final = 2000
PAGE: Final = 1000
SEARCHED_MAX: Final = 20_000  # the most names of a folder that a search for a file reads
DEPTH_MAX: Final = 256
SETTLED_WITHIN_S: Final = 2.0
_ITSELF: Final = b"."


class ForeignChanges(Subscriber):
    """The former state of what others have changed. Calls of ``events`` must not overlap."""

    def __init__(
        self, ledger: Ledger, runner: Runner, view: InodeView, guard: LeaseGuard, loader: Loader
    ) -> None:
        self._ledger, self._runner, self._view, self._guard = ledger, runner, view, guard
        self._loader = loader
        self._names: dict[Place, Inode | None] = {}
        self._inodes: dict[int, Inode] = {}
        # The former state that ``events`` is comparing.
        self._compared: tuple[dict[Place, Inode | None], dict[int, Inode]] = {}, {}
        self._own = OwnChanges()
        # Whether a restore on this device has begun. Watchers must hear of its operations, so they are not skipped as
        # own changes.
        self._has_restored = False
        self._counts: Counter[int] = Counter()  # changes by folder
        self._crowded: set[int] = set()
        self._listings = FormerListings()
        self._places: dict[int, Place] = {}  # where folders and watched files were found last
        # The names, inodes and crowded folders that have changed since ``looking``.
        self._late: set[Place | int] = set()
        self._postponed = PostponedWrites()
        self._notes = 0
        self._is_ready = trio.Event()
        self._are_rows_old = False

    # --- collecting --------------------------------------------------------------------------------------

    def note(self, touched: Touched) -> None:
        """These rows are about to change."""
        if len(touched.inodes) + len(touched.names) > TOUCHED_MAX:
            return self._postponed.clear()
        self._postponed.note(touched.inodes)
        self._await_new_rows()
        self._skip_own_changes()
        rows = self._ledger.rows
        known = rows.known_among(touched.inodes)
        for key in touched.names:
            place = Place(*key)
            if place.folder in known and place not in self._names and self._has_room(place.folder):
                self._names[place] = self._former(place)
        for ino in known - self._inodes.keys():
            if len(self._inodes) >= CHANGES_MAX:
                break
            node = rows.node(ino)
            if node is not None and node.row is not None:
                self._inodes[ino] = self._view.shown(node.row)
        self._late.update(Place(*key) for key in touched.names if key in self._names)
        self._late.update(known & self._inodes.keys(), known & self._crowded)

    def announce(self, touched: Touched) -> None:
        """See ``Subscriber``."""
        self.note(touched)
        self._has_restored = True

    def missed(self, known: Touched) -> None:
        """After a gap in the oplog, any row may have changed.

        Remember the listings of folders, to find their new names.
        """
        if len(known.inodes) + len(known.names) > TOUCHED_MAX:
            return
        self._await_new_rows()
        nodes = filter(None, map(self._ledger.rows.node, known.inodes))
        for row in (node.row for node in nodes if node.row is not None and node.row.is_dir):
            is_whole = self._loader.is_listed(row.ino) and row.entries < SEARCHED_MAX
            names = frozenset(self._names_in(row.ino)) if is_whole else None
            self._listings.folders.setdefault(row.ino, FormerListing(row.mtime_ns, names))
        self._late.update(self._listings.folders)

    def accepted(self, op: Operation) -> None:
        """This device has changed names or attributes."""
        if self._listings.folders:
            self._listings.note_own(names_met(op))
        if self._has_former_state():
            self._own.note_names(names_met(op))
            self._note_own((op.dst,) if isinstance(op, CloneRange) else inodes_met(op), attributes_set_by(op))

    def written(self, ino: int) -> None:
        """See ``Subscriber``."""
        if self._has_former_state():
            self._note_own((ino,), WRITTEN)

    def _has_former_state(self) -> bool:
        return bool(self._names or self._inodes or any(self._compared))

    def _note_own(self, inos: Iterable[int], attributes: Collection[str]) -> None:
        for inode in filter(None, map(self._known, inos)):
            self._own.note_inode(inode, attributes)

    def _skip_own_changes(self) -> None:
        """Apply this device's own changes to the former state, so that they are not reported as foreign ones.

        No subscriber hears of a write before it is durable, so the writes that are still in memory are added here.
        """
        if not self._has_former_state():
            self._has_restored = False
        elif not self._has_restored:
            pendings = self._ledger.pendings
            named = (was.ino for names in (self._names, self._compared[0]) for was in names.values() if was)
            dirty = pendings.keys() & {*named, *self._inodes, *self._compared[1]} if pendings else ()
            self._note_own((ino for ino in dirty if pendings[ino].mtime_ns is not None), WRITTEN)
            self._own.apply_to(self._names, self._inodes)
            self._own.apply_to(*self._compared)
        self._own.clear()

    def _known(self, ino: int) -> Inode | None:
        node = self._ledger.rows.node(ino)
        return None if node is None or node.row is None else self._with_mark(node.row)

    def _await_new_rows(self) -> None:
        self._notes += 1
        self._are_rows_old = True
        if self._is_ready.is_set():
            self._is_ready = trio.Event()

    def taken_in(self) -> None:
        """The rows are as new as the noted changes."""
        self._are_rows_old = False
        if self._names or self._inodes or self._crowded or self._listings.folders or self._postponed.is_due:
            self._is_ready.set()

    async def arrived(self) -> None:
        """Wait for changes."""
        await self._is_ready.wait()

    def _has_room(self, folder: int) -> bool:
        self._counts[folder] += 1
        if self._counts[folder] <= PER_FOLDER_MAX and len(self._names) < CHANGES_MAX:
            return True
        if len(self._crowded) < FOLDERS_MAX:
            self._crowded.add(folder)
        return False

    def _former(self, place: Place) -> Inode | None:
        """The inode that had this name. If its row is not known, no program has used it."""
        entry = self._ledger.rows.name(*place)
        if type(entry) is not Dentry:
            return None
        node = self._ledger.rows.node(entry.ino)
        if node is not None and node.row is not None:
            return self._view.shown(node.row)
        return Inode(entry.ino, entry.kind | 0o600, 0, 0, 1, 0, 0, 0, 0, 0)

    def _with_mark(self, row: Inode) -> Inode:
        """The inode as programs see it, with its upload mark if another device is uploading it."""
        return replace(self._view.shown(row), upload=row.upload if self._view.upload_of(row) else b"")

    # --- comparing ---------------------------------------------------------------------------------------

    def looking(self) -> None:
        """Note that the caller begins to search for programs that watch files.

        That search can miss a program that starts to watch later, so changes from now on are kept for the next one.
        """
        self._late.clear()

    def concern(self, watched: set[int]) -> bool:
        """Whether a noted change is of a watched file, or in a watched folder.

        Also False if names have changed both in watched and in unwatched folders. A file may have been moved to an
        unwatched one, and the caller must first find out whether a program has begun to watch that folder.
        """
        folders = {place.folder for place in self._names}
        if not watched.isdisjoint(folders) and not folders <= watched:
            return False
        self._find_folders(watched, may_search=False)
        inodes = self._inodes.values()
        return not watched.isdisjoint(
            (*folders, *self._crowded, *self._listings.folders, *(inode.ino for inode in inodes))
        ) or any(inode.parent in watched for inode in inodes)

    async def events(self, watched: set[int], *, is_all: bool) -> list[Event]:
        """What has happened to watched files, and in watched folders. Raises CloudVergeError.

        Other changes stay noted, because a watcher of them may still be found. ``is_all`` says that the search for
        watchers, which began at the call of ``looking``, is complete. Unwatched changes from before that call are then
        dropped.
        """
        with trio.move_on_after(SETTLED_WITHIN_S):
            while self._are_rows_old:
                await self.arrived()
        if self._are_rows_old:
            return []
        self._find_folders(watched, may_search=bool(watched))
        before, inodes, crowded = self._names, self._inodes, self._crowded
        due, notes = self._postponed.take_due(), self._notes
        self._forget(watched, is_all=is_all)
        if not watched:
            self._postponed.clear()
            return []
        self._compared = before, inodes
        try:
            unknown = await self._add_new_names(watched, before)
            events = await self._compare(watched, before, inodes, crowded | unknown)
            told = self._postponed.sift(events, {ino: await self.inode(ino) for ino in due})
        except CloudVergeError:
            self._listings.keep_only(self._listings.folders.keys() - watched)
            self._look_again(due)
            raise
        finally:
            self._compared = {}, {}
        if self._notes != notes:  # an upload may have ended since its inode was read
            self._look_again(event.inode.ino for event in events)
        return told

    def _look_again(self, uploads: Iterable[int]) -> None:
        self._postponed.note(uploads)
        if not self._are_rows_old:
            self.taken_in()

    async def _add_new_names(self, watched: set[int], before: dict[Place, Inode | None]) -> set[int]:
        """Add to ``before`` the names that appeared during a gap. Returns the changed folders whose new names are
        unknown.

        It lists unchanged folders, too, so that their new names can be found after the next gap.
        """
        listings, unknown = self._listings, set[int]()
        for folder in sorted(watched & listings.folders.keys()):
            with suppress(Refused):  # the folder is gone, or another device does not let it be read
                added = listings.new_in(folder, await self._runner.retry(self._names_in, folder))
                if added is not None and len(added) <= PER_FOLDER_MAX:
                    told_next = {place for place, was in self._names.items() if was is None}
                    before |= dict.fromkeys(place for place in added if place not in told_next)
                elif self._view.row(folder).mtime_ns != listings.folders[folder].mtime_ns:
                    unknown.add(folder)
            del listings.folders[folder]
        listings.keep_only(listings.folders)  # forgets this device's own changes in the folders just handled
        return unknown

    async def _compare(
        self, watched: set[int], before: State, inodes: Mapping[int, Inode], crowded: set[int]
    ) -> list[Event]:
        self._skip_own_changes()
        # Copy the former state. The present rows are read now, so a change that this device makes during the waits
        # below must not be applied to the former state alone.
        before = dict(before)
        changed = [was for ino, was in inodes.items() if not (it := self._known(ino)) or difference(was, it)]
        elsewhere = [place for place in before if place.folder not in watched]
        known = [
            place for place in elsewhere[:ELSEWHERE_MAX] if self._ledger.rows.name(*place) is not UNKNOWN
        ]
        now = await self._now([*(before.keys() - {*elsewhere}), *known])
        found = (*events_between(before, now), *changes_in_place(before, now))
        events = [event for event in found if not watched.isdisjoint(_numbers(event))]
        named = {inode.ino for state in (before, now) for inode in state.values() if inode is not None}
        for was in changed:
            if was.ino not in named and not watched.isdisjoint((was.ino, was.parent)):
                events += await self._changed(was)
        for folder in crowded & watched:
            if (inode := await self.inode(folder)) is not None:
                events.append(Event(Kind.CHANGED, Place(folder, _ITSELF), inode))
        return events

    def _forget(self, watched: set[int], *, is_all: bool) -> None:
        self._counts.clear()
        self._is_ready = trio.Event()
        by_name = {was.ino for place, was in self._names.items() if was and place.folder in watched}
        self._inodes = {ino: was for ino, was in self._inodes.items() if was.parent or ino not in by_name}
        if is_all:
            self._names = {place: was for place, was in self._names.items() if place in self._late}
            self._inodes = {ino: was for ino, was in self._inodes.items() if ino in self._late}
            self._crowded = self._crowded & self._late
            self._listings.keep_only(self._late | watched)
        self._late.clear()
        self._names = {place: was for place, was in self._names.items() if place.folder not in watched}
        self._inodes = {
            ino: was for ino, was in self._inodes.items() if watched.isdisjoint((ino, was.parent))
        }
        self._crowded = self._crowded - watched
        self.taken_in()

    async def _now(self, places: Collection[Place]) -> dict[Place, Inode | None]:
        """The inodes that have these names."""
        found, missing = dict[Place, Inode | None](), list[Place]()
        for place in places:
            entry = self._ledger.rows.name(*place)
            node = self._ledger.rows.node(entry.ino) if type(entry) is Dentry else None
            if entry is UNKNOWN or (entry is not None and node is None):
                missing.append(place)
            else:
                found[place] = None if node is None or node.row is None else self._with_mark(node.row)
        if missing:
            reply = await self._loader.look((), missing)
            inodes = {inode.ino: self._with_mark(inode) for inode in reply.inodes}
            found |= dict.fromkeys(missing)
            found |= {Place(entry.parent, entry.name): inodes.get(entry.ino) for entry in reply.dentries}
        return found

    async def _changed(self, was: Inode) -> list[Event]:
        """The event of an inode that kept its name."""
        now = await self.inode(was.ino)
        kind = None if now is None else difference(was, now)
        place = None if kind is None else await self._place(was.ino, was.parent)
        return [] if now is None or kind is None or place is None else [Event(kind, place, now)]

    async def inode(self, ino: int) -> Inode | None:
        """The inode, or None if it does not exist any more."""
        node = self._ledger.rows.node(ino)
        row = node.row if node is not None else None
        if node is None:
            row = next(iter((await self._loader.look((ino,), ())).inodes), None)
        return None if row is None else self._with_mark(row)

    def is_current(self, event: Event) -> bool:
        """Whether a name is still as the event left it. Programs on this device may have changed it."""
        place = event.to or event.place
        entry = self._ledger.rows.name(*place)
        if entry is UNKNOWN or place.name == _ITSELF:
            return True
        expected = event.successor if event.kind == Kind.REMOVED else event.inode.ino
        return (entry.ino if type(entry) is Dentry else 0) == expected

    async def are_settled(self, inos: Iterable[int]) -> bool:
        """Wait until the kernel has no outdated pages of these inodes. False if that takes too long."""
        with trio.move_on_after(SETTLED_WITHIN_S):
            for ino in inos:
                await self._view.settled(ino)
            return True
        return False

    def current(self, inode: Inode) -> Inode | None:
        """The inode with its current attributes. None while the kernel has outdated pages of it."""
        try:
            return self._view.shown(self._view.fresh_row(inode.ino))
        except NotFresh:
            return None
        except NotLoaded, Refused:  # no program uses it, or it is gone
            return inode

    # --- places ------------------------------------------------------------------------------------------

    async def way_to(self, folder: int) -> list[tuple[Place, Inode]] | None:
        """The folders from the root to this one. None if it is not there any more."""
        way: list[tuple[Place, Inode]] = []
        while folder != ROOT_INODE:
            inode, place = await self.inode(folder), await self._place(folder)
            if inode is None or place is None or len(way) > DEPTH_MAX:
                return None
            way.append((place, inode))
            folder = place.folder
        return way[::-1]

    def _find_folders(self, watched: set[int], *, may_search: bool) -> None:
        """For each changed file whose row names no folder, fill in a folder in which this mount has seen the file.

        This is for guests, whom the metaserver does not tell the folder of a file.
        """
        rows, lacking = self._ledger.rows, {was.ino for was in self._inodes.values() if not was.parent}
        places = {ino: self._places[ino] for ino in lacking if self._is_still_at(ino)}
        places = {ino: place for ino, place in places.items() if not watched.isdisjoint((ino, place.folder))}
        if may_search and (lacking := lacking - places.keys()):
            entries = rows.names_in(watched, lacking)
            if itself := lacking.difference(entry.ino for entry in entries) & watched:
                known = KnownPaths(rows, itself, levels=1)  # this reads all stored names
                entries += filter(None, map(known.entry, itself))
            places |= {entry.ino: Place(entry.parent, entry.name) for entry in entries}
        self._remember(places)
        for ino, place in places.items():
            self._inodes[ino] = replace(self._inodes[ino], parent=InodeId(place.folder))

    def _is_still_at(self, ino: int) -> bool:
        entry = self._ledger.rows.name(*self._places[ino]) if ino in self._places else None
        return type(entry) is Dentry and entry.ino == ino

    def _remember(self, places: Mapping[InodeId, Place]) -> None:
        if len(self._places) > FOLDERS_MAX:
            self._places.clear()
        self._places.update(places.items())

    async def _place(self, ino: int, home: int = 0) -> Place | None:
        """The name of a folder, or of a file in its home folder. ``home``: where to look if the row does not say."""
        if ino == ROOT_INODE:
            return Place(ino, _ITSELF)
        found = self._places.get(ino)
        if found is not None:
            inode = (await self._now([found]))[found]
            if inode is not None and inode.ino == ino:
                return found
        inode = await self.inode(ino)
        if inode is None or not (folder := inode.parent or home):
            return None
        try:
            found = await self._runner.retry(self._search, folder, ino)
        except Refused:  # the folder is gone, or another device does not let it be read
            return None
        if found is not None:
            self._remember({inode.ino: found})
        return found

    def _search(self, folder: int, ino: int) -> Place | None:
        return next((Place(folder, name) for name, number in self._listing(folder) if number == ino), None)

    def _names_in(self, folder: int) -> set[bytes]:
        return {name for name, _ in self._listing(folder)}

    def _listing(self, folder: int) -> Iterator[tuple[bytes, int]]:
        """The first names of a folder, with their inodes. Raises NotLoaded."""
        after = 0
        if not self._loader.is_listed(folder):
            self._guard.check_readable(folder)
            self._view.row(folder)
            raise NotLoaded(folder=folder)
        for _ in range(SEARCHED_MAX // PAGE):
            if not (page := self._ledger.rows.page(folder, after, PAGE)):
                break
            yield from ((name, number) for _, name, number, *_ in page)
            after = page[-1][0]


def _numbers(event: Event) -> Iterable[int]:
    """The inodes whose watchers hear of an event."""
    yield from (event.place.folder, event.inode.ino)
    if event.to is not None:
        yield event.to.folder
    if event.target is not None:
        yield event.target.ino
