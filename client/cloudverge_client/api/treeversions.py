"""A version for each folder that changes when anything below it changes. Apps use it to skip what they know already.

A version is a random number, and a folder gets a new one with each change below it. Clocks and seqs would repeat after
a rollback. All folders without a change of their own share one version. In doubt, all folders get a new one.

``checkpoint`` and ``continue_from`` carry the versions over a time in which the space is closed: the oplog tells what
has changed since. So any earlier checkpoint of the same history is right, unless the journal has lost changes.

To miss nothing, read the version of a folder before the folder itself.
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

KNOWN_MAX: Final = 150_000  # changed inodes, and folders with a version of their own
ENTRIES_MAX: Final = 1_000_000  # of the oplog, which the first request after a pause waits for

Labels = frozenset[tuple[int, str]]  # what apps are told about inodes, but the space does not store


class Checkpoint(msgspec.Struct, frozen=True):
    """The versions cover all changes up to ``seq``, except those of the inodes in ``changed``."""

    seq: int
    common: int
    versions: dict[int, int]
    changed: frozenset[int]
    labels: Labels | None


def _new_version() -> int:
    return secrets.randbits(63)


class TreeVersions(Subscriber):
    """The versions of one space. ``stored_seq``: the seq of the space after the last commit of this process."""

    def __init__(self, vfs: Vfs) -> None:
        self._vfs = vfs
        self._common = _new_version()
        self._of_past = _new_version()  # no operation tells when the lists of earlier states change
        self._versions: dict[int, int] = {}
        self._labels: Labels | None = None
        self._changed: set[int] = set()
        self._climbing: set[int] = set()
        self._arriving: set[int] = set()
        self._is_any_arriving = False  # the arriving rows are not known one by one
        self._read_seq: int | None = None  # the oplog after it is still to be read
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
        """Others have changed these inodes and names. The new rows are put in place later."""
        self._arriving.update(touched.inodes, (parent for parent, _ in touched.names))
        if len(self._arriving) > KNOWN_MAX:
            self.missed(touched)
        self._add(self._arriving)

    def missed(self, known: Touched) -> None:
        """Files whose rows are not loaded may have changed, too."""
        self._arriving, self._is_any_arriving = set(), True
        self._change_all()

    def taken_in(self) -> None:
        """The new rows are in place."""
        self._add(self._arriving)
        if self._is_any_arriving:
            self._change_all()
        self._arriving, self._is_any_arriving = set(), False

    def outdated(self, inodes: list[int], names: list[tuple[int, bytes]], done: Callable[[], None]) -> None:
        """These rows are in place again, because the servers have refused a change, or fitted it to others.

        An app may have seen the refused state, and deleted its copies.
        """
        self._add([*inodes, *(parent for parent, _ in names)])
        done()

    def label(self, labels: Labels) -> None:
        """These are all labels now. An inode that has got or lost one counts as changed."""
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
        """What the next opening can continue from. None if there is nothing better than the last checkpoint.

        Unsent changes count as changes again, because apps may have seen them, and they may never be committed.
        """
        if not self._has_begun or self._is_any_arriving:
            return None
        changed = frozenset(self._changed | self._climbing | self._arriving | self._unsent())
        return Checkpoint(self._vfs.ledger.seq, self._common, dict(self._versions), changed, self._labels)

    def continue_from(self, last: Checkpoint) -> None:
        """Call it before ``of``, with a checkpoint of the same space or granted folder, in the same history."""
        self._common, self._versions, self._labels = last.common, dict(last.versions), last.labels
        self._read_seq = last.seq
        self._add(last.changed | self._unsent())  # nobody reports what the journal had at the start

    def _unsent(self) -> set[int]:
        ledger = self._vfs.ledger
        queued = (inodes_met(entry_of(item).op) for item in ledger.outbox)
        return set[int](ledger.pendings).union(*queued, *(held.met for held in ledger.holding.held.values()))

    async def _begin(self) -> None:
        """Find the changes since the checkpoint. Subscribers hear of all later ones."""
        latest = (await self._vfs.loader.look((ROOT_INODE,), ())).seq
        await self._vfs.changes.until(latest)  # the rows must be as new as the versions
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

        The present places are enough: a move or a deletion has also changed the folder that it has left.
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
        """The folders among these inodes, and those that have the files. None if that is unclear for a file."""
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
            # After ``ln`` and ``rm``, a file still names its old folder.
            async for folder, files in paced(homes.items()):
                if files - await self._members(folder):
                    return None
            return folders | homes.keys()
        return None

    async def _members(self, folder: int) -> set[int]:
        return {inode.ino for _, inode in await list_in_turns(self._vfs, folder)}

    async def _rows(self, inodes: Iterable[int]) -> list[Inode]:
        """Those that exist now. Rows that are not loaded are fetched together, and are not cached."""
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
