"""Follows the pins: loads all rows below and above them, and decides which bytes this device must keep.

The bytes are in a local database, the *store*. This module tells it the wanted *version* of each pinned file, that is,
its size and extents. One round of this is called a *look*. The first look after a start covers everything, and later
ones only the folders in which something has changed. ``fetching`` downloads the bytes. Symlinks are not followed, and
``.snapshots`` is in no listing.
"""

import math
import time
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from functools import partial
from typing import Final

import trio

from cloudverge_client.journal.accept import Ledger
from cloudverge_client.journal.subscribers import Subscriber
from cloudverge_client.operations.runner import Runner
from cloudverge_client.pins import walking
from cloudverge_client.pins.following import Following
from cloudverge_client.pins.pinlist import Pin, PinList
from cloudverge_client.pins.renames import RecentRenames
from cloudverge_client.pins.store import KeptStore
from cloudverge_client.pins.tables import Tables, Version
from cloudverge_client.pins.walking import Walker
from cloudverge_client.waiting import IDLE_TICK_S, RetryPolicy, Signal, tick_within
from cloudverge_protocol.errors import CloudVergeError, Refused
from cloudverge_protocol.inodes import Extents, Inode
from cloudverge_protocol.operations import Operation
from cloudverge_protocol.touched import Touched, inodes_met

CHANGED_MAX: Final = 20_000  # inodes; after more, everything is looked at
GATHER_S: Final = 0.1
TIDY_S: Final = 60.0
RETRY: Final = RetryPolicy(2.0)
REST: Final = 3  # pause this many times as long as the last look took
REST_MAX_S: Final = 5.0  # the longest such pause


class Keeper(Subscriber):
    """Does the looks. The event ``wanted`` is set whenever the store may need more bytes."""

    def __init__(
        self,
        ledger: Ledger,
        runner: Runner,
        walker: Walker,
        store: KeptStore,
        pins: PinList,
        renames: RecentRenames,
    ) -> None:
        self._ledger, self._runner, self._walker = ledger, runner, walker
        self._store, self.pins, self._renames = store, pins, renames
        self._below: dict[int, set[int]] = {}  # each pinned folder that was looked at, with its subfolders
        # Each folder above a pin, with the names of pinned files in it.
        self._above: dict[int, set[bytes]] = {}
        self._changed: set[int] = set()
        self._is_all_changed = True
        self._todo: set[int] = set()  # the folders to look at
        self._incomplete: dict[int, dict[bytes, Inode]] = {}  # files that other devices upload, by folder
        # True if ``_incomplete`` had files when a look began that has not succeeded yet. A look removes these files and
        # adds them again, so ``_incomplete`` may lack them meanwhile.
        self._has_awaited = False
        self._losses = store.losses
        self._has_news = True
        # When to look even without a change, in order to free the older versions of files that were downloaded again.
        self._tidy_at = math.inf
        self._looking = trio.Lock()
        self._wake = trio.Event()
        self.wanted = trio.Event()
        self.progress = Signal()  # a round of looking or fetching has ended
        self.trouble = ""

    # --- what others ask ---------------------------------------------------------------------------------

    @property
    def is_current(self) -> bool:
        """Whether the store knows of all files that this mount knows of."""
        is_due = self._is_all_changed or self._changed or self._todo or self._losses != self._store.losses
        return not self.pins.pins or not (is_due or self._looking.locked())

    @property
    def awaits_uploads(self) -> bool:
        """Whether another device is still uploading a pinned file."""
        return self._has_awaited or any(self.awaited())

    def awaited(self) -> Iterator[tuple[int, bytes, Inode]]:
        """The folder, name and row of each pinned file that another device is still uploading."""
        for folder, files in self._incomplete.items():
            if folder in self._below or folder in self._above:
                yield from ((folder, name, row) for name, row in files.items())

    def is_unchanged(self, folder: int) -> bool:
        """Whether the store knows of all files at or below a pinned folder, as far as that is known without a look."""
        if self._is_all_changed or folder not in self._below:
            return False
        return not any(self.is_within(each, folder) for each in self._todo | self._incomplete.keys())

    def is_within(self, ino: int, folder: int) -> bool:
        """Whether an inode is this folder, or is known to be below it."""
        return ino == folder or folder in self._walker.known_above(ino)

    def pin_over(self, ino: int) -> Pin | None:
        """The pin of this inode, or of a folder above it.

        In a guest's mount, the row of a file does not name its folder, so the pins above a file are not found. There,
        the caller must also call this for the file's folder.
        """
        by_inode = {pin.ino: pin for pin in self.pins.pins}
        chain = (ino, *self._walker.known_above(ino)) if by_inode else ()
        return next((by_inode[each] for each in chain if each in by_inode), None)

    async def change(self, pins: Iterable[Pin]) -> None:
        """Replace the list of pins, and look at what has changed. Raises CloudVergeError."""
        async with self._looking:
            self._is_all_changed |= not self.pins.pins  # without pins, no changes were noted
            self.pins.store(tuple(pins))
            self._has_news = True
        self._wake.set()
        await self.look()

    # --- changes -----------------------------------------------------------------------------------------

    def accepted(self, op: Operation) -> None:
        """See ``Subscriber``."""
        if self.pins.pins:
            self._renames.accepted(op)
            self.forgetting(inodes_met(op))

    def written(self, ino: int) -> None:
        """See ``Subscriber``."""
        self.forgetting((ino,))

    def note(self, touched: Touched) -> None:
        """See ``Subscriber``. Other devices have changed these rows, but the local ones are still the old ones."""
        self.forgetting(touched.inodes)

    def outdated(
        self, inodes: list[int], names: Sequence[tuple[int, bytes]], done: Callable[[], None]
    ) -> None:
        """See ``Subscriber``. Look again, because a look between ``note`` and this call has seen the old rows."""
        self.forgetting(inodes)
        done()

    def forgetting(self, inodes: Collection[int]) -> None:
        """See ``Subscriber``."""
        if not self.pins.pins:
            return
        if len(self._changed) + len(inodes) > CHANGED_MAX:
            self._is_all_changed, self._changed = True, set()
        else:
            self._changed.update(inodes)
        self._wake.set()

    # --- looking -----------------------------------------------------------------------------------------

    async def run(self) -> None:
        """Runs until cancelled."""
        while True:
            self._wake, began_at, self._tidy_at = trio.Event(), trio.current_time(), math.inf
            seq = self._ledger.seq
            try:
                if not self.is_current or not self._store.is_empty:
                    await self.look()
                self.trouble = ""
            except CloudVergeError as error:
                self.trouble = error.message
            self.progress.notify()
            await trio.sleep(min(REST_MAX_S, max(GATHER_S, REST * (trio.current_time() - began_at))))
            while self.is_current and not self._wake.is_set() and trio.current_time() < self._tidy_at:
                # Poll, because the store does not signal that it has found damaged bytes.
                with trio.move_on_at(tick_within(IDLE_TICK_S)):
                    await self._wake.wait()
                if self.pins.pins and seq != self._ledger.seq:
                    # Also look after our own commits. The search for a renamed pin reads the oplog from the seq of the
                    # last look, and a guest may read it only from a recent seq.
                    break
            if self.trouble:
                await RETRY.pause()

    async def look(self) -> None:
        """Take in all changes so far. Raises the first error, after it has done all that it can."""
        async with self._looking:
            self._has_awaited = self.awaits_uploads
            try:
                if self.pins.pins:
                    await self._look()
                if not self.pins.pins and not self.pins.trouble:
                    self._below, self._above, self._todo = {}, {}, set()
                    await self._store.clear()
                self._has_awaited = False
            finally:
                # Wake the fetcher only if there is news, because each of its rounds costs a sync of the disk.
                if self._has_news:
                    self._has_news = False
                    self.wanted.set()

    async def _look(self) -> None:
        self._walker.check_whole()
        earlier = await self._store.write(Tables.dropped)
        await self._take_changes()
        before = {*self._below, *self._above}
        await self._follow_pins()
        failed: dict[int, CloudVergeError] = {}
        while todo := self._todo - failed.keys():
            for folder in todo:
                try:
                    await self._look_at(folder)
                    self._todo.discard(folder)
                except CloudVergeError as error:
                    failed[folder] = error
        self._prune()
        for folder in self._todo & failed.keys():
            raise failed[folder]
        folders = {*self._below, *self._above}
        if before - folders or not before:
            self._has_news = True
            await self._store.write(lambda tables: tables.drop_folders_but(folders))
        if await self._store.write(Tables.may_have_replaced):
            if not (self._ledger.rights.contact.is_away or any(self.awaited())):
                await self._store.write(partial(Tables.drop_replaced, now_ns=time.time_ns()))
            self._tidy_at = trio.current_time() + TIDY_S
        # If changes arrived during this look, free only the versions that were dropped before it. A file that has just
        # left one folder may have moved to a folder that this look had passed already, and would have to be downloaded
        # again.
        dropped = (
            earlier if self._changed or self._is_all_changed else await self._store.write(Tables.dropped)
        )
        if dropped:
            await self._store.write(lambda tables: tables.sweep(dropped))
        while await self._store.write(Tables.shrink):
            pass

    async def _take_changes(self) -> None:
        if self._is_all_changed or self._losses != self._store.losses:
            self._below, self._above, self._todo = {}, {}, set()
            self._is_all_changed, self._changed, self._losses = False, set(), self._store.losses
        changed, self._changed = self._changed, set()
        try:
            folders = await self._store.write(lambda tables: tables.folders_of(changed))
        except BaseException:
            self._changed |= changed
            raise
        nodes = (self._ledger.rows.node(ino) for ino in changed)
        folders.update(
            changed, (node.row.parent for node in nodes if node is not None and node.row is not None)
        )
        # The folder of a forgotten row is unknown, and may be one above a pin. Look at these, to load the row again.
        if any(self._ledger.rows.node(ino) is None for ino in changed):
            folders.update(self._above)
        self._todo.update(each for each in folders if each in self._below or each in self._above)

    async def _follow_pins(self) -> None:
        """Find each pin again after renames and saves, and the folders above it."""
        self._renames.begin(self._ledger.seq)
        following = Following(self._walker, self._renames, time.time())
        pins = await following.follow(self.pins.pins)
        above: dict[int, set[bytes]] = {}
        for pin in pins:
            for folder in await self._walker.folders_above(pin.folder):
                above.setdefault(folder, set())
            if not pin.is_dir:
                above[pin.folder].add(pin.place[1])
        if pins != self.pins.pins:
            self.pins.store(pins)
        self._renames.end(following.missing)
        self._todo.update(folder for folder, names in above.items() if self._above.get(folder) != names)
        self._above = above
        self._add(pin.ino for pin in pins if pin.is_dir)
        self._prune()

    def _add(self, folders: Iterable[int]) -> None:
        for folder in folders:
            if folder not in self._below:
                self._below[folder] = set()
                self._todo.add(folder)

    def _prune(self) -> None:
        """Forget the folders that no pin leads to."""
        reached, level = set[int](), {pin.ino for pin in self.pins.pins if pin.is_dir}
        while level:
            reached |= level
            level = {each for folder in level for each in self._below.get(folder, ())} - reached
        for folder in self._below.keys() - reached:
            del self._below[folder]
            self._todo.add(folder)  # the folder may still be above a pin
        self._todo = {each for each in self._todo if each in self._below or each in self._above}

    async def _look_at(self, folder: int) -> None:
        is_pinned, chosen = folder in self._below, self._above.get(folder, set())
        known = await self._store.write(lambda tables: tables.newest_in(folder))
        folders = set[int]()
        self._incomplete.pop(folder, None)
        self._has_news |= is_pinned or bool(chosen or known)
        if await self._walker.row_of(folder) is not None:
            await self._walker.load_attributes([folder])
            async for page in self._walker.pages(folder):
                kept = [(name, row) for name, row in page if is_pinned or name in chosen]
                await self._walker.load_attributes([row.ino for _, row in kept])
                folders.update(row.ino for _, row in kept if row.is_dir)
                if versions := await self._new_versions(folder, kept, known):
                    await self._store.write(partial(Tables.want, versions=versions))
        if known:
            await self._store.write(lambda tables: tables.drop(folder, known))
        if is_pinned:
            self._below[folder] = folders
            self._add(folders)

    async def _new_versions(
        self, folder: int, children: list[tuple[bytes, Inode]], known: dict[bytes, tuple[int, bytes]]
    ) -> list[tuple[Version, Extents]]:
        """The versions of those files in ``children`` that are new or have changed.

        ``known`` has the inode and the hash of each name's newest version in the store. The names of existing files are
        removed from it, so that the caller can drop the remaining ones.
        """
        versions = []
        for name, child in children:
            if child.is_file:
                try:
                    row, extents = await self._runner.retry(self._walker.stored_state, child.ino)
                except Refused:
                    continue  # deleted meanwhile
                if self._walker.is_incomplete(row):
                    # Keep the stored version until the other device has finished its upload.
                    known.pop(name, None)
                    self._incomplete.setdefault(folder, {})[name] = row
                    continue
                digest = walking.digest_of(row, extents)
                if known.pop(name, None) != (row.ino, digest):
                    versions.append(
                        (Version(0, folder, name, row.ino, row.size, row.mtime_ns, digest), extents)
                    )
        return versions
