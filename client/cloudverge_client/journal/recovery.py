"""The steps of a start, from the files in the cache folder to a local state that can answer requests.

The mount may have crashed, and other devices may have changed the space since. The journal is the only copy of unsent
work. The local database (``Replica``) is only a cache, and can be behind both the journal and the servers.

1. Read the journal: uncommitted entries, held operations and spilled bytes (``replay``).
2. Open the local database if it matches the servers' database history and the journal. Otherwise create a new one.
3. Read the oplog since the seq of the local database, and forget the rows that others have changed. Our own entries in
   the oplog are skipped, because the journal or the local database has them. If the oplog has expired (RESYNC), or
   contains entries of ours that neither has, create a new local database.
4. Load the forgotten rows, apply the uncommitted operations to them again (``rebuild``), and verify the dirty bytes.
   Operations whose bytes are lost are set aside.

Entries that were not sent keep their numbers. The metaserver tells the highest number that it has committed for each
incarnation (its *high water*).

Example: Ann's laptop crashes with entries 1 to 9 in its journal, and the high water is 7. Bob then renames report.odt.
The next start forgets the rows of that rename, applies entries 8 and 9 to fresh rows, and sends only these two.
"""

import contextlib
import sqlite3
from collections.abc import Iterable, Sequence
from pathlib import Path
from typing import Final, Protocol

import structlog

from cloudverge_client.filedata.interface import FileData
from cloudverge_client.journal.accept import Ledger, made
from cloudverge_client.journal.amend import uncommitted
from cloudverge_client.journal.reconcile import Others
from cloudverge_client.journal.replay import Replay, Verdicts
from cloudverge_client.journal.segments import Journal
from cloudverge_client.metadata.database import FORMAT, Replica
from cloudverge_client.metadata.manyrows import load_all
from cloudverge_client.metadata.stalerows import StaleRows
from cloudverge_client.servers.sessioninfo import Rights
from cloudverge_host import strictpath
from cloudverge_protocol.codec import encode
from cloudverge_protocol.errors import CloudVergeError, Code, NoRoom, Unavailable
from cloudverge_protocol.ids import RESTORE_JUMP, InodeId, Seq
from cloudverge_protocol.messages import Feed, FeedReply, Load, LoadReply
from cloudverge_protocol.moments import PURGED
from cloudverge_protocol.operations import LogEntry
from cloudverge_protocol.touched import inodes_met

# Operations of others that are collected; above this, only the touched rows are remembered.
FOREIGN_MAX: Final = 20_000
NO_ROOM: Final = ("SQLITE_FULL", "SQLITE_IOERR_SHMOPEN", "SQLITE_IOERR_SHMSIZE")

_log = structlog.get_logger()


class FeedSource(Protocol):
    """The part of the metaserver's client that is used here."""

    async def feed(self, request: Feed) -> FeedReply: ...
    async def load(self, request: Load) -> LoadReply: ...


def open_replica(path: Path) -> Replica:
    """Open the database in ``path``. A damaged one is replaced."""
    fall_back(path)
    try:
        with contextlib.ExitStack() as unless_returned:
            replica = unless_returned.enter_context(contextlib.closing(Replica(path, encode)))
            if replica.state("format") == FORMAT:
                replica.forget_past()
                unless_returned.pop_all()
                return replica
    except sqlite3.DatabaseError as error:
        # On a full disk, do not replace the database. After a restore of the servers, its rows may be needed to find
        # the last copies of files in the cache (I34).
        if getattr(error, "sqlite_errorname", "") in NO_ROOM:
            raise NoRoom(
                Code.NO_SPACE,
                f"{path} cannot be opened, because its disk is full: free some space, and mount again",
            ) from None
        _log.warning("the local database is damaged and will be rebuilt", path=str(path), error=str(error))
    return new_replica(path)


def new_replica(path: Path) -> Replica:
    """Replace the database in ``path`` by an empty one."""
    for suffix in ("", "-wal", "-shm"):
        path.with_name(path.name + suffix).unlink(missing_ok=True)
    return Replica(path, encode)


def _fallback_of(path: Path) -> Path:
    return path.with_name(path.name + "-before")


def keep_fallback(replica: Replica) -> None:
    """Copy the local database before a start rebuilds it.

    If the network fails meanwhile, the next start uses the copy.
    """
    scratch = replica.path.with_name(replica.path.name + "-copying")
    try:
        scratch.unlink(missing_ok=True)
        replica.copy_to(scratch)
        scratch.replace(_fallback_of(replica.path))
    except (sqlite3.Error, OSError) as error:
        _log.warning("the local database cannot be copied", error=str(error))
        scratch.unlink(missing_ok=True)


def move_replica(replica: Replica, path: Path) -> None:
    """Copy the local database to ``path``, replacing any database there, and use that copy from now on.

    Raises sqlite3.Error and OSError.
    """
    scratch = path.with_name(path.name + "-copying")
    try:
        scratch.unlink(missing_ok=True)
        replica.copy_to(scratch)
        scratch.replace(_fallback_of(path))
    finally:
        scratch.unlink(missing_ok=True)
    fall_back(path)
    replica.continue_at(path)


def drop_fallback(path: Path) -> None:
    """Delete the copy that ``keep_fallback`` has made, because the start has succeeded."""
    _fallback_of(path).unlink(missing_ok=True)


def fall_back(path: Path) -> None:
    """Return to the copy that ``keep_fallback`` has made, if an unfinished start has left one."""
    if strictpath.exists(_fallback_of(path)):
        for suffix in ("-wal", "-shm"):
            path.with_name(path.name + suffix).unlink(missing_ok=True)
        _fallback_of(path).replace(path)


def belongs(
    replica: Replica, rights: Rights, journal: Journal, *, is_resumable: bool, any_history: bool = False
) -> bool:
    """Whether a local database can be used: it belongs to this space and database history, and fits the journal.

    The database stores the journal position up to which it includes all records. The journal must still have the
    records from there on. Position 0 lies before segment 1.

    With ``is_resumable``, the segment of the position itself may be gone: a mount that starts on a full disk works on a
    copy of the database, and deletes the segments that this copy includes. Other programs do not sync the database
    before they delete a segment, so for them the same state means that a power cut has undone writes to the database.
    """
    same = (replica.state("cluster"), replica.state("history"), replica.state("space")) == (
        rights.cluster,
        replica.state("history") if any_history else rights.history,
        rights.space,
    )
    position = replica.state("position")
    if not same or position is None or journal.damaged:
        return False
    segment = int(position) >> 32
    needed = segment + 1 if is_resumable else max(segment, 1)
    return int(position) <= journal.end and needed >= journal.first_segment


class CatchUp:
    """Reads the changes of other devices from the oplog."""

    def __init__(self, rights: Rights, source: FeedSource) -> None:
        self._rights = rights
        self._source = source
        self._resumed: tuple[dict[int, int], int] | None = None
        self._has_lost_entries = False
        self._unseen: set[tuple[int, int]] = set()
        self._proposed_files: set[int] = set()
        self._earlier_files: set[int] = set()  # files with proposals from before the newest incarnation
        # Files with a withdrawn proposal whose bytes programs have not seen since a restart, and after which the
        # journal has later entries. The local database may be past that proposal's seq, so reading the oplog would not
        # reveal it.
        self._withdrawn_files: set[int] = set()
        self.first_seq: int | None = None  # the seq at which this process began to read the oplog

    def note_proposals(self, known: dict[int, int], verdicts: Verdicts, newest: int) -> dict[int, int]:
        """At each start, note the proposals that never became entries, but may have been committed.

        A proposal is *withdrawn* if another entry comes first (see ``earlycommit``). If any noted proposal is older
        than the incarnation ``newest``, and its bytes are not in the spill file, programs have since worked on the file
        without these bytes. So the proposal counts as a change by another device. The files of all other proposals are
        only loaded again.

        ``known`` has our highest entry number for each incarnation. Returns it, raised to the numbers of the proposals.
        """
        self._proposed_files = {ino for ino, _ in verdicts.proposed.values()}
        self._earlier_files = {ino for (each, _), (ino, _) in verdicts.proposed.items() if each < newest}
        unspilled = verdicts.proposed.keys() - verdicts.spilled_proposals
        self._unseen = {(each, number) for each, number in unspilled if each < newest}
        self._withdrawn_files = {
            verdicts.proposed[each, number][0] for each, number in self._unseen if number < known.get(each, 0)
        }
        return known | {
            each: number for each, number in sorted(verdicts.proposed) if number > known.get(each, 0)
        }

    def note_torn(self, torn: Iterable[int]) -> None:
        """Note that a power cut has lost spilled bytes of these files, perhaps those of a withdrawn proposal."""
        self._withdrawn_files |= self._earlier_files.intersection(torn)

    def add_withdrawn(self, others: Others) -> None:
        """Count the withdrawn proposals that programs have not seen as changes of others."""
        others.contents.update(self._withdrawn_files)
        others.written.update(self._withdrawn_files)

    def resume(self, known: dict[int, int]) -> None:
        """Note that the mount has started without the servers.

        ``known`` has the number of the journal's last entry for each earlier incarnation. If a power cut has destroyed
        the end of the journal, the servers can have later entries, which the local rows lack.
        """
        self._resumed = known, self._rights.incarnation

    @property
    def is_resumed(self) -> bool:
        """Whether the mount has started without the servers, and has not compared its rows with the oplog yet."""
        return self._resumed is not None

    def caught_up(self) -> None:
        """Note that the rows include all changes that were read from the oplog."""
        self._resumed, self._has_lost_entries, self._unseen = None, False, set()
        self._withdrawn_files = set()

    def _is_lost(self, incarnation: int, number: int) -> bool:
        """Whether the journal lacks this committed entry of an earlier incarnation, or one from an earlier call."""
        if self._resumed is not None:
            known, spare = self._resumed
            self._has_lost_entries |= incarnation < spare and number > known.get(incarnation, 0)
        return self._has_lost_entries

    async def foreign(
        self, since: int, known: dict[int, int] | None = None, seen: int = 0, *, may_be_long: bool = True
    ) -> Others | None:
        """What others have changed after the seq ``since``. None if the oplog cannot tell: any row may be outdated.

        ``known`` has the highest entry number in the journal or the local database for each of our incarnations. It is
        None for a running mount, which knows all its entries. Changes by others up to the seq ``seen`` are left out.

        After more than ``FOREIGN_MAX`` changes, the result is not complete: it only says which rows are outdated
        (``Others.stale``), and the caller must call ``compare``. If ``may_be_long`` is False, None is returned instead.
        """
        others, count = Others(since), 0
        if known is not None or self._resumed is not None:
            others.touched.inodes.update(self._proposed_files)
        if self.first_seq is None:
            self.first_seq = since
        if self._resumed is not None:
            self.note_committed(others)
            self.add_withdrawn(others)
            if any(self._is_lost(*each) for each in self._rights.high_water.items()):
                return None
        while True:
            try:
                reply = await self._source.feed(Feed(self._rights.space, Seq(others.seq)))
            except CloudVergeError as error:
                if error.code == Code.RESYNC:
                    return None
                raise
            for entry in reply.entries:
                others.seq = entry.seq
                others.has_purge |= entry.op == PURGED
                if entry.session == self._rights.session:
                    if not self._take_own(others, entry, known):
                        return None
                elif entry.seq > seen:
                    others.add(entry)
                    count += 1
            if not reply.entries or others.seq >= reply.seq:
                others.seq = max(others.seq, reply.seq)
                return others if others.stale is None else self._packed(others)
            if count > FOREIGN_MAX:
                if not may_be_long:
                    return None
                others, count = self._packed(others), 0

    def _take_own(self, others: Others, entry: LogEntry, known: dict[int, int] | None) -> bool:
        """Note an oplog entry of this mount. Returns False if the local rows lack it."""
        others.add_own(entry)
        if (entry.incarnation, entry.number) in self._unseen:
            others.add(entry)
        is_unknown = known is not None and entry.number > known.get(entry.incarnation, 0)
        return not is_unknown and not self._is_lost(entry.incarnation, entry.number)

    @staticmethod
    def _packed(others: Others) -> Others:
        """Keep only which rows were touched.

        The other facts are dropped: an incomplete set would mislead reconciling.
        """
        packed = Others(others.seq, is_complete=False)
        packed.committed, packed.has_purge = others.committed, others.has_purge
        packed.stale = others.stale or StaleRows()
        packed.stale.add(others.touched)
        return packed

    async def page_after(self, seq: int) -> FeedReply | None:
        """A page of the oplog. None if it has expired, or this device may not read it. Raises Unavailable."""
        try:
            return await self._source.feed(Feed(self._rights.space, Seq(seq)))
        except CloudVergeError as error:
            if isinstance(error, Unavailable) and error.code != Code.RESYNC:
                raise
            return None

    async def compare(self, others: Others, ledger: Ledger, since: int) -> None:
        """Without the oplog, find which files with uncommitted changes others may have changed after the seq ``since``.

        A file counts as changed if its committed row is newer. Commits of this mount and changes of attributes also
        make a row newer, so they can lead to needless conflict copies. After a restore of the servers, or a loss of own
        entries, all files count as changed.
        """
        if not since <= self._rights.seq_now < since + RESTORE_JUMP or self._has_lost_entries:
            since = -1
        others.since = since
        if self._resumed is not None:
            self.add_withdrawn(others)
        self.note_committed(others)
        inos, made_here = set(ledger.pendings), set[int]()
        for op in uncommitted(ledger, others):
            inos.update(inodes_met(op))
            made_here.add(made(op))
        wanted = [InodeId(ino) for ino in sorted(inos - made_here)]

        def take(part: Sequence[InodeId], reply: LoadReply) -> bool:
            same = {row.ino for row in reply.inodes if row.version <= since}
            others.contents.update(set(part) - same)
            return True

        await load_all(
            self._source.load, wanted, lambda part: Load(self._rights.space, inodes=tuple(part)), take
        )

    def note_committed(self, others: Others) -> None:
        """Note what this mount had committed when its session was opened."""
        for incarnation, number in self._rights.high_water.items():
            others.committed[incarnation] = max(number, others.committed.get(incarnation, 0))


def replay_into(ledger: Ledger, content: FileData, verdicts: Verdicts, position: int) -> Replay:
    """Restore the ledger and the dirty bytes from the journal. ``verdicts`` is the result of a first reading."""
    replay = Replay(ledger, content, verdicts, position, verdicts.torn(content.is_whole))
    ledger.writes.has_torn = bool(replay.torn)
    ledger.outbox.recall(verdicts.aside, verdicts.replaced())
    for ino, segment in verdicts.proposed.values():
        ledger.entries.keep_withdrawn(ino, segment)
    for found in ledger.journal.replay():
        replay.take(found)
    return replay


def forget_clean(ledger: Ledger) -> None:
    """After the replay, drop the unsent size, times and mode (``Ledger.pendings``) of files without dirty bytes.

    Keep them if the file has a record of spilled bytes that no entry replaces: a kill may have come between a
    truncation and the Write with the new size.
    """
    for ino in list(ledger.pendings):
        if not ledger.writes.content.is_dirty(InodeId(ino)) and not ledger.writes.spills.has_fresh(ino):
            del ledger.pendings[ino]
