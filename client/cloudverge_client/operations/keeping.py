"""Makes the history keep a state that is about to be replaced or deleted, however young it is (I11).

The history has only committed bytes. So the deletion of a file, or a rename over it, is sent only after the file's last
save (``keeps_save``; see ``journal/order``). The system call does not wait for that. The exception is a temporary file,
whose unsent bytes are dropped: it is younger than a minute (``YOUNG_NS``), and was never uploaded whole.

But editors save by putting a new file in the place of the old one, so an old document can be a young inode.

Example: offline, Ann saves report.odt, which she began last year, and deletes it five seconds later. The mount
remembers that an old file had this name. When she is online again, it uploads the save, and then sends the deletion.

Here a file is *old* if it is not young, or if a rename has lately moved or replaced an old file of its name. A *log* is
a file like data.db-wal, beside a database. All methods run inside attempts (see ``runner``).
"""

from typing import Final, NamedTuple

from cachetools import LRUCache

from cloudverge_client.filedata.interface import FileData
from cloudverge_client.journal.accept import Ledger
from cloudverge_client.journal.merging.outcome import SAVE_GAP_NS, YOUNG_NS
from cloudverge_client.journal.merging.programfiles import INDEX, JOURNAL, LOGS, PAGE_BYTES_MIN, database_of
from cloudverge_client.operations.context import NotStored
from cloudverge_client.operations.inodeview import InodeView
from cloudverge_client.operations.leaseguard import LeaseGuard
from cloudverge_client.operations.openfiles import Handles
from cloudverge_protocol.ids import InodeId
from cloudverge_protocol.inodes import Dentry, Inode
from cloudverge_protocol.operations import Setattr

# The most young files in a row that are uploaded because an old file had their name. A program that makes and deletes a
# lock file in a loop must not upload each one.
SUCCESSORS_MAX: Final = 2
NAMES_MAX: Final = 10_000


class Keeping(NamedTuple):
    """The flags of an ``Unlink``."""

    keeps_save: bool = False
    trashed: bool = False


_NOTHING: Final = Keeping()


class _Renamed(NamedTuple):
    """When a rename has last changed a name, and when the first file in its series of saves was created.

    ``kept_ns`` is the time at which a rename has last kept the save that it replaced.
    """

    at_ns: int = 0
    born_ns: int = 0
    kept_ns: int = 0


class Preserver:
    """Makes the history keep files before they are replaced, and the trash keep the last save of a deleted file.

    A database's log that the user deletes also goes to the trash, however young: the database can be damaged without
    it.
    """

    def __init__(
        self, ledger: Ledger, view: InodeView, guard: LeaseGuard, content: FileData, handles: Handles
    ) -> None:
        self._ledger, self._view, self._guard, self._content = ledger, view, guard, content
        self._handles = handles
        self._started_ns = ledger.clock_ns()
        # The names of deleted old files that may have been databases.
        self._databases: LRUCache[tuple[int, bytes], None] = LRUCache(NAMES_MAX)
        # Names whose file a rename has replaced, or whose old file it has moved away.
        self._renamed: LRUCache[tuple[int, bytes], _Renamed] = LRUCache(NAMES_MAX)
        # Folders in which old files were deleted.
        self._had_old_files: LRUCache[int, None] = LRUCache(NAMES_MAX)
        # Names that a possibly old file has left -> when, and how many more young files there count as its saves.
        self._vacated: LRUCache[tuple[int, bytes], tuple[int, int]] = LRUCache(NAMES_MAX)

    def moving(self, parent: int, name: bytes) -> None:
        """Note that a rename is about to move this name's file. If it is old, the next one there counts as old."""
        if (row := self._file(parent, name)) is None:
            return
        now_ns = self._ledger.clock_ns()
        if self._is_old(parent, name, row):
            self._renamed[parent, name] = self._series(parent, name, row)._replace(at_ns=now_ns)
            self._vacated[parent, name] = now_ns, SUCCESSORS_MAX
        elif left := self._successors_left(parent, name, row):
            self._vacated[parent, name] = now_ns, left

    def replacing(self, parent: int, name: bytes, by: Inode) -> bool:
        """Note that the file ``by`` is about to be renamed to this name. Returns the rename's ``keeps_save``."""
        if (row := self._file(parent, name)) is None:
            return False
        now_ns, series = self._ledger.clock_ns(), self._series(parent, name, row)
        may_be_save = self._is_old(parent, name, row) or self._successors_left(parent, name, row) > 0
        # Of the saves of a program that saves by rename in a loop, one a minute is enough.
        is_due = not self._is_young(by.btime_ns) or not self._is_young(series.kept_ns)
        keeps = self._has_save(row) and (not self._is_temporary(row) or (may_be_save and is_due))
        self.moving(parent, name)
        self._renamed[parent, name] = _Renamed(now_ns, series.born_ns, now_ns if keeps else series.kept_ns)
        return keeps

    def deleting(self, parent: int, name: bytes) -> Keeping:
        """Note that a program is about to delete this name, and decide what is kept of its file."""
        if (row := self._file(parent, name)) is None:
            return _NOTHING
        by_program = self._is_by_program(parent, name) if name.endswith(LOGS) else None
        if name.endswith(INDEX):  # sqlite rebuilds this file, so its database never needs it
            by_program = by_program or None
        if by_program and name.endswith(JOURNAL):
            # Keep this rollback journal out of the trash: its transaction has ended, and a restore must not bring it
            # back.
            return _NOTHING
        if by_program is not False and not self._is_old(parent, name, row):
            return _NOTHING if name.endswith(LOGS) else self._deleting_young(parent, name, row)
        self._vacated[parent, name] = self._ledger.clock_ns(), SUCCESSORS_MAX
        self._had_old_files[parent] = None
        if not self._has_save(row):
            return _NOTHING
        shown = self._view.shown(row)
        if not shown.size % PAGE_BYTES_MIN:
            self._databases[parent, name] = None
        is_fresh = self._is_young(max(shown.mtime_ns, shown.btime_ns))
        if by_program and self._content.is_dirty(row.ino):
            return _NOTHING  # the program has moved the contents of this log into the database
        return Keeping(not by_program, is_fresh or by_program is False)

    def _deleting_young(self, parent: int, name: bytes, row: Inode) -> Keeping:
        """Only the metaserver knows the age of the file's item, so it decides for how long the save is kept."""
        if left := self._successors_left(parent, name, row):
            self._vacated[parent, name] = self._ledger.clock_ns(), left - self._content.is_dirty(row.ino)
        elif self._is_temporary(row):
            return _NOTHING
        return Keeping(self._has_save(row))

    def _has_save(self, row: Inode) -> bool:
        """Whether this file has contents that no other name keeps."""
        return row.nlink == 1 and (self._ledger.pendings.get(row.ino) or row).size > 0

    def _is_young(self, time_ns: int) -> bool:
        return time_ns > self._ledger.clock_ns() - YOUNG_NS

    def _is_temporary(self, row: Inode) -> bool:
        """Whether this process has created the file in the last minute, and has not changed it after an upload.

        Files that this mount has made have version 0. What an earlier process knew about their names is lost.
        """
        is_own = not row.version and row.btime_ns >= self._started_ns
        return is_own and self._is_young(row.btime_ns) and not self._ledger.writes.was_stored(row.ino)

    def _series(self, parent: int, name: bytes, row: Inode) -> _Renamed:
        """What is known about the saves that have led to the file ``row`` at this name."""
        found = self._renamed.get((parent, name))
        if found is None or not self._is_young(found.at_ns):
            return _Renamed(born_ns=row.btime_ns)
        return found._replace(born_ns=min(found.born_ns, row.btime_ns))

    def _is_old(self, parent: int, name: bytes, row: Inode) -> bool:
        return not self._is_young(self._series(parent, name, row).born_ns)

    def _successors_left(self, parent: int, name: bytes, row: Inode) -> int:
        """How many more young files with this name, from ``row`` on, count as saves of an old one.

        The result is 0 unless the file comes from another device, or it has just taken over the name of a file that may
        be old.
        """
        if name.endswith(LOGS):
            return 0
        if row.version:
            return SUCCESSORS_MAX
        vacated_ns, left = self._vacated.get((parent, name), (0, 0))
        return left if -YOUNG_NS <= row.btime_ns - vacated_ns <= SAVE_GAP_NS else 0

    def keeps_folder(self, parent: int, folder: int) -> bool:
        """Whether a young folder must go to the trash, because old files deleted in it could not be found otherwise."""
        if folder not in self._had_old_files:
            return False
        self._had_old_files[parent] = None
        return self._is_young(self._view.row(folder).btime_ns)

    def _file(self, parent: int, name: bytes) -> Inode | None:
        rows = self._ledger.rows
        entry = rows.name(parent, name)
        node = rows.node(entry.ino) if type(entry) is Dentry else None
        return node.row if node is not None and node.row is not None and node.row.is_file else None

    def _is_by_program(self, parent: int, log: bytes) -> bool | None:
        """Whether the database's own program deletes this log, which is assumed if the database is open for writing.

        Returns None if no database belongs to the log.
        """
        place = database_of((parent, log))
        if (database := self._file(*place)) is not None:
            return self._handles.has_writer(database.ino)
        return False if place in self._databases else None

    def keep_state(self, ino: int) -> None:
        """Make the history keep this file as it is now. For a folder, it keeps all that is committed in the space."""
        self._guard.check_writable(ino)
        self.check_stored(ino)
        self._ledger.accept(Setattr(InodeId(ino), self._view.row(ino).ctime_ns, preserve=True))

    def check_stored(self, ino: int) -> None:
        """Raise NotStored if the file has dirty bytes, which the history would lack, unless the servers are away."""
        if self._content.is_dirty(InodeId(ino)) and not self._ledger.rights.contact.is_away:
            raise NotStored(ino)
