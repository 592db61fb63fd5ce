"""A version for each folder that changes when anything below it changes. Sync apps skip folders with a known version.

A needless new version costs an app only a scan, but a missing one hides a change from it. So in doubt, all folders get
a new version.

A version is a random number, because clocks and seqs would repeat after a rollback. All folders without a change of
their own share one version.

Example: Bob saves /docs/2026/report.odt. Its inode is noted as changed. The next call of ``of`` climbs from there, and
gives /docs/2026, /docs and / a new version. Ann's app then scans these three folders, and skips /photos.

``checkpoint`` and ``continue_from`` carry the versions over a time in which the space is closed: the oplog tells what
has changed since. So any earlier checkpoint of the same database history can be used, unless the journal has lost
uncommitted changes, which apps may have seen but the oplog lacks.

Callers must read the version of a folder before its contents. Otherwise a change in between would give an app the new
version with the old contents.
"""

import secrets
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from typing import Final

import msgspec
import trio

from cloudverge_client.api.largefolders import list_in_turns
from cloudverge_client.journal.outbox import entry_of
from cloudverge_client.journal.subscribers import Subscriber
from cloudverge_client.metadata.knownpaths import KnownPaths
from cloudverge_client.metadata.manyrows import load_all
from cloudverge_client.pacing import paced
from cloudverge_client.space.vfs import Vfs
from cloudverge_protocol.errors import Refused
from cloudverge_protocol.ids import ROOT_INODE, InodeId
from cloudverge_protocol.inodes import Inode
from cloudverge_protocol.messages import Load, LoadReply
from cloudverge_protocol.moments import PRESENT_END
from cloudverge_protocol.operations import Operation
from cloudverge_protocol.touched import Touched, inodes_met

# The most changed inodes, and the most folders with a version of their own, that are tracked.
KNOWN_MAX: Final = 150_000
# The most oplog entries that are read after a checkpoint, because the first request waits for them.
ENTRIES_MAX: Final = 1_000_000

# Pairs of an inode and a property that apps see but the space does not store, such as "favourite".
Labels = frozenset[tuple[int, str]]


class Checkpoint(msgspec.Struct, frozen=True):
    """The saved versions. They cover all changes up to ``seq``, except those of the inodes in ``changed``."""

    seq: int
    common: int
    versions: dict[int, int]
    changed: frozenset[int]
    labels: Labels | None


def _new_version() -> int:
    return secrets.randbits(63)


class TreeVersions(Subscriber):
    """The folder versions of one space. ``stored_seq`` is the space's seq after the last commit of this process."""

    def __init__(self, vfs: Vfs) -> None:
        self._vfs = vfs
        self._common = _new_version()
        # The version of all folders in the virtual ``.snapshots``. It is new at each opening of the space, because no
        # operation tells when they change.
        self._of_past = _new_version()
        self._versions: dict[int, int] = {}
        self._labels: Labels | None = None
        self._changed: set[int] = set()
        self._climbing: set[int] = set()
        self._arriving: set[int] = set()
        self._is_any_arriving = False  # true while changes of other devices arrive whose inodes are unknown
        self._read_seq: int | None = None  # the oplog after this seq is still to be read
        self._has_begun = False
        self._lock = trio.Lock()
        self.stored_seq = 0
        vfs.subscribe(self)

    # --- changes while the space is open -----------------------------------------------------------------

    def committed(self, seqs: Sequence[int], seq: int) -> None:
        """See ``Subscriber``."""
        self.stored_seq = seq

    def accepted(self, op: Operation) -> None:
        """See ``Subscriber``."""
        self._add(inodes_met(op))

    def written(self, ino: int) -> None:
        """See ``Subscriber``."""
        self._add((ino,))

    def note(self, touched: Touched) -> None:
        """Note inodes and names that other devices have changed. Their new rows arrive later, at ``taken_in``."""
        self._arriving.update(touched.inodes, (parent for parent, _ in touched.names))
        if len(self._arriving) > KNOWN_MAX:
            self.missed(touched)
        self._add(self._arriving)

    def missed(self, known: Touched) -> None:
        """Give all folders a new version, because it is not known what other devices have changed.

        ``known`` is not enough: it lacks the files whose rows are not loaded.
        """
        self._arriving, self._is_any_arriving = set(), True
        self._change_all()

    def taken_in(self) -> None:
        """Count the inodes from ``note`` as changed once more, because their new rows have only now arrived."""
        self._add(self._arriving)
        if self._is_any_arriving:
            self._change_all()
        self._arriving, self._is_any_arriving = set(), False

    def outdated(self, inodes: list[int], names: list[tuple[int, bytes]], done: Callable[[], None]) -> None:
        """Count these rows as changed. They were rebuilt after a change of ours was refused or reconciled.

        For example, an app may have seen a deletion that was then refused, and must fetch the file again.
        """
        self._add([*inodes, *(parent for parent, _ in names)])
        done()

    def label(self, labels: Labels) -> None:
        """Replace the set of all labels. An inode that has gained or lost a label counts as changed."""
        if self._labels is not None:
            self._add(ino for ino, _ in labels ^ self._labels)
        self._labels = labels

    def _add(self, inodes: Iterable[int]) -> None:
        self._changed.update(inodes)
        if len(self._changed) > KNOWN_MAX:
            self._change_all()

    def _change_all(self) -> None:
        self._versions, self._common, self._changed, self._read_seq = {}, _new_version(), set(), None

    # --- changes while it is closed ----------------------------------------------------------------------

    def checkpoint(self) -> Checkpoint | None:
        """The state from which the next opening can continue. None if the caller should keep its last checkpoint.

        Unsent changes count as changes again, because apps may have seen them, and they may never be committed.
        """
        if not self._has_begun or self._is_any_arriving:
            return None
        changed = frozenset(self._changed | self._climbing | self._arriving | self._unsent())
        return Checkpoint(self._vfs.ledger.seq, self._common, dict(self._versions), changed, self._labels)

    def continue_from(self, last: Checkpoint) -> None:
        """Continue from a checkpoint of the same space or share, and database history. Call this before ``of``."""
        self._common, self._versions, self._labels = last.common, dict(last.versions), last.labels
        self._read_seq = last.seq
        # Add the unsent changes, too: ``accepted`` is not called for operations that were in the journal at the start.
        self._add(last.changed | self._unsent())

    def _unsent(self) -> set[int]:
        ledger = self._vfs.ledger
        queued = (inodes_met(entry_of(item).op) for item in ledger.outbox)
        return set[int](ledger.pendings).union(*queued, *(held.met for held in ledger.holding.held.values()))

    async def _begin(self) -> None:
        """Read the changes since the checkpoint from the oplog. Later changes arrive through the subscription."""
        latest = (await self._vfs.loader.look((ROOT_INODE,), ())).seq
        # Wait for the rows, or an app could see a new version with old contents.
        await self._vfs.changes.until(latest)
        while (since := self._read_seq) is not None and since != latest:
            page = await self._vfs.catch_up.page_after(since) if 0 < latest - since <= ENTRIES_MAX else None
            if page is None or not page.entries:
                self._change_all()
            elif self._read_seq is not None:
                self._read_seq = min(page.entries[-1].seq, latest)
                self._add(ino for each in page.entries if each.seq <= latest for ino in inodes_met(each.op))
        self._has_begun = True

    # --- versions ----------------------------------------------------------------------------------------

    async def of(self, ino: int) -> int:
        """The version of a folder. Raises CloudVergeError."""
        async with self._lock:
            if not self._has_begun:
                await self._begin()
            self._climbing, self._changed = self._changed, set()
            try:
                if self._climbing and not await self._climb(self._climbing):
                    self._change_all()
            except BaseException:
                self._add(self._climbing)
                raise
            finally:
                self._climbing = set()
        return self.known(ino)

    def known(self, ino: int) -> int:
        """The version of a folder at the last call of ``of``."""
        return self._of_past if ino >= PRESENT_END else self._versions.get(ino, self._common)

    async def _climb(self, inodes: set[int]) -> bool:
        """Give a new version to the folders at and above these inodes. Returns False if it cannot find them all.

        Their present folders are enough, because a move or deletion also counts as a change of the former folder.
        """
        version, seen = _new_version(), {0}
        level = await self._folders_of(inodes)
        while level:
            seen |= level
            above = set[int]()
            async for row in paced(await self._rows(level)):
                self._versions[row.ino] = version
                above.add(row.parent)
            level = above - seen
        return level is not None and len(self._versions) <= KNOWN_MAX

    async def _folders_of(self, inodes: set[int]) -> set[int] | None:
        """The folders among these inodes, and the folders that contain the files among them.

        Returns None if the folder of some file is uncertain, as for a file with several hard links.
        """
        folders, homes = set[int](), dict[int, set[int]]()
        async for row in paced(await self._rows(inodes)):
            if row.is_dir:
                folders.add(row.ino)
            elif row.nlink > 1:
                return None
            elif row.nlink:
                homes.setdefault(row.parent, set()).add(row.ino)
        with suppress(Refused):
            if homeless := homes.pop(0, None):  # a guest is not told the folder of a file
                async for folder in paced(folders):
                    homeless -= await self._members(folder)
                cached = KnownPaths(self._vfs.ledger.rows, map(InodeId, homeless), levels=1)
                async for ino in paced(homeless):
                    if (entry := cached.entry(ino)) is None:
                        return None
                    homes.setdefault(entry.parent, set()).add(ino)
            # Check that each file is really in the folder ``row.parent``. After ``ln a/x b/x`` and ``rm a/x``, that
            # field still names ``a``.
            async for folder, files in paced(homes.items()):
                if files - await self._members(folder):
                    return None
            return folders | homes.keys()
        return None

    async def _members(self, folder: int) -> set[int]:
        return {inode.ino for _, inode in await list_in_turns(self._vfs, folder)}

    async def _rows(self, inodes: Iterable[int]) -> list[Inode]:
        """The rows of those inodes that exist now. Rows that are not loaded are fetched together, and are not
        cached.
        """
        ledger, found, unknown = self._vfs.ledger, list[Inode](), list[InodeId]()
        async for ino in paced(each for each in inodes if each < PRESENT_END):
            if (node := ledger.rows.node(ino)) is None:
                unknown.append(InodeId(ino))
            elif node.row is not None:
                found.append(node.row)

        def take(_: object, reply: LoadReply) -> bool:
            found.extend(reply.inodes)
            return True

        await load_all(
            self._vfs.loader.ask, unknown, lambda part: Load(ledger.rights.space, tuple(part)), take
        )
        return found
