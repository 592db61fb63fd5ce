"""The steps of a start, from the files in the cache folder to a local state that can answer requests.

1. Read the journal: uncommitted entries, waiting operations and spilled bytes (``replay``).
2. Open the local database if it matches the history of the space and the journal. Otherwise create a new one: it is
  only a cache, and the journal does not need it.
3. Read the oplog since the seq of the database, and forget the rows that others have changed. Our own entries are in
  the journal or the database. If the oplog ends in RESYNC, or contains unknown entries of ours, create a new
  database.
4. Rebuild the rows (``rebase``), and verify the dirty bytes. Operations whose bytes are lost are set aside.

Entries that were not sent keep their numbers. Entries up to the metaserver's high water are committed.
"""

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
from cloudverge_protocol.codec import encode
from cloudverge_protocol.errors import CloudVergeError, Code, NoRoom, Unavailable
from cloudverge_protocol.ids import RESTORE_JUMP, InodeId, Seq
from cloudverge_protocol.messages import Feed, FeedReply, Load, LoadReply
from cloudverge_protocol.moments import PURGED
from cloudverge_protocol.operations import LogEntry
from cloudverge_protocol.touched import inodes_met

FOREIGN_MAX: Final = 20_000  # operations of others; of more, only the touched rows are remembered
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
        replica = Replica(path, encode)
        if replica.state("format") == FORMAT:
            replica.forget_past()
            return replica
        replica.close()
    except sqlite3.DatabaseError as error:
        if getattr(error, "sqlite_errorname", "") in NO_ROOM:  # its rows may name last copies, so they stay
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
    """Copy the database before a start rebuilds it. If the network goes meanwhile, the next start needs the copy."""
    scratch = replica.path.with_name(replica.path.name + "-copying")
    try:
        scratch.unlink(missing_ok=True)
        replica.copy_to(scratch)
        scratch.replace(_fallback_of(replica.path))
    except (sqlite3.Error, OSError) as error:
        _log.warning("the local database cannot be copied", error=str(error))
        scratch.unlink(missing_ok=True)


def move_replica(replica: Replica, path: Path) -> None:
    """Continue with a copy at ``path``, which replaces any database there. Raises sqlite3.Error and OSError."""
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
    """The start has succeeded."""
    _fallback_of(path).unlink(missing_ok=True)


def fall_back(path: Path) -> None:
    """Use the copy of a start that did not end, if there is one."""
    if _fallback_of(path).exists():
        for suffix in ("-wal", "-shm"):
            path.with_name(path.name + suffix).unlink(missing_ok=True)
        _fallback_of(path).replace(path)


def belongs(replica: Replica, rights: Rights, journal: Journal, *, any_history: bool = False) -> bool:
    """Whether a database belongs to this space and history, and the journal contains its position."""
    same = (replica.state("cluster"), replica.state("history"), replica.state("space")) == (
        rights.cluster,
        replica.state("history") if any_history else rights.history,
        rights.space,
    )
    position = replica.state("position")
    if not same or position is None or journal.damaged:
        return False
    return int(position) <= journal.end and (int(position) >> 32) + 1 >= journal.first_segment


class CatchUp:
    """Reads the changes of other devices from the oplog."""

    def __init__(self, rights: Rights, source: FeedSource) -> None:
        self._rights = rights
        self._source = source
        self._resumed: tuple[dict[int, int], int] | None = None
        self._has_lost_entries = False
        self._unseen: set[tuple[int, int]] = set()
        self._proposed_files: set[int] = set()
        self._earlier_files: set[int] = set()  # of proposals before the newest incarnation
        # Of unseen proposals with later entries. The database may have passed their place in the oplog.
        self._withdrawn_files: set[int] = set()
        self.first_seq: int | None = None  # from which this process has read the oplog

    def note_proposals(self, known: dict[int, int], verdicts: Verdicts, newest: int) -> dict[int, int]:
        """For each start. Returns ``known`` (see ``foreign``) with the numbers of the proposals.

        Programs in the incarnation ``newest`` have worked without the bytes of earlier proposals that are not in the
        spill. So these count as changes of others. The files of all other proposals are only loaded again.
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
        """A power cut has taken spilled bytes of these files, perhaps those of a withdrawn proposal."""
        self._withdrawn_files |= self._earlier_files.intersection(torn)

    def add_withdrawn(self, others: Others) -> None:
        """Count the withdrawn proposals that programs have not seen as changes of others."""
        others.contents.update(self._withdrawn_files)
        others.written.update(self._withdrawn_files)

    def resume(self, known: dict[int, int]) -> None:
        """The mount has started without the servers, and knows these entries of its earlier incarnations.

        After a power cut the servers can have later ones, which the rows lack.
        """
        self._resumed = known, self._rights.incarnation

    @property
    def is_resumed(self) -> bool:
        """Whether the rows have not been compared with the oplog since such a start."""
        return self._resumed is not None

    def caught_up(self) -> None:
        """The rows contain all changes that were read."""
        self._resumed, self._has_lost_entries, self._unseen = None, False, set()
        self._withdrawn_files = set()

    def _is_lost(self, incarnation: int, number: int) -> bool:
        """Whether the journal has lost this committed entry of an earlier start."""
        if self._resumed is not None:
            known, spare = self._resumed
            self._has_lost_entries |= incarnation < spare and number > known.get(incarnation, 0)
        return self._has_lost_entries

    async def foreign(
        self, since: int, known: dict[int, int] | None = None, seen: int = 0, *, may_be_long: bool = True
    ) -> Others | None:
        """What others have changed since ``seq``. None: the oplog does not tell it, so any row may be outdated.

        ``known``: the highest entry number in the journal or the database for each of our incarnations. None for a
        running mount, which knows all its entries. ``seen``: changes by others up to this seq are left out.

        After more than ``FOREIGN_MAX`` changes, the result is not complete: it has only the ``stale`` rows, and the
        caller must ``compare``. Without ``may_be_long``, it is None then.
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
        """Returns False if the rows lack this entry of this mount."""
        others.add_own(entry)
        if (entry.incarnation, entry.number) in self._unseen:
            others.add(entry)
        is_unknown = known is not None and entry.number > known.get(entry.incarnation, 0)
        return not is_unknown and not self._is_lost(entry.incarnation, entry.number)

    @staticmethod
    def _packed(others: Others) -> Others:
        """Keep only which rows were touched. A part of the other facts would mislead the reconciling."""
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
        """Find what others may have changed since ``seq``, without the oplog: files of this mount with newer rows.

        Changes by this mount and changes of attributes look the same. They can lead to needless conflict copies. After
        a restore of the servers, or a loss of own entries, all files may have changed.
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
    """Run the second pass over the journal."""
    replay = Replay(ledger, content, verdicts, position, verdicts.torn(content.is_whole))
    ledger.outbox.recall(verdicts.aside, verdicts.replaced())
    for ino, segment in verdicts.proposed.values():
        ledger.entries.keep_withdrawn(ino, segment)
    for found in ledger.journal.replay():
        replay.take(found)
    return replay


def forget_clean(ledger: Ledger) -> None:
    """After the replay: drop future attributes, except of files with closed bytes that are not in the journal.

    Such a file can be clean, because a kill can come between a truncation and the Write with the new size.
    """
    for ino in list(ledger.pendings):
        if not ledger.writes.content.is_dirty(InodeId(ino)) and not ledger.writes.spills.has_fresh(ino):
            del ledger.pendings[ino]
