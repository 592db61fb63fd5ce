"""Writes changed rows to the local database in groups, together with the journal position that they include.

A thread writes a change within ``AGE_S``, or earlier if there are many. If a group takes long, because files have
long lists of extents, the next one waits longer. Tasks that make changes faster than they are written wait in
``relief``. After each group, unneeded journal segments are deleted.
"""

import contextlib
import sqlite3
from collections.abc import Awaitable, Callable
from typing import Any, Final

import structlog
import trio

from cloudverge_client.metadata.cache import Rows
from cloudverge_client.metadata.database import Replica
from cloudverge_client.waiting import IdlePace, RetryPolicy, Signal, tick_within
from cloudverge_protocol.errors import Code, Unavailable

AGE_S: Final = 1.0
MANY: Final = 16_000
FEW: Final = 500
DIRECT_ROWS: Final = 8  # so few rows are written faster directly than by a switch to a thread
RETRY: Final = RetryPolicy(2.0)
CALM_S: Final = 0.2  # the time between two checks while more than FEW changes wait
REST: Final = 10  # the pause after a group is this many times as long as it took, unless MANY changes wait
# A *rebuild* loads rows afresh from the metaserver, and applies this mount's uncommitted changes to them again. This
# key of the database's table ``state`` says which rows still lack those changes. Its value is a JSON list of inodes, or
# ALL_OWN for all rows that this mount has changed.
UNBUILT: Final = "unbuilt"
ALL_OWN: Final = "all"

_log = structlog.get_logger()


class ReplicaWriter:
    """Writes the changed rows to the local database, in the background and on demand.

    ``state`` returns the values for the state table, such as the seq and the journal position, that a group includes.
    ``trim`` is called after each group with that position.

    With ``sync_journal``, the database and the journal still fit together after a power cut: the journal is durable
    before a group that includes it, and the database before segments of the journal are deleted.
    """

    def __init__(
        self,
        rows: Rows,
        state: Callable[[], dict[str, Any]],
        trim: Callable[[int], None],
        sync_journal: Callable[[], Awaitable[None]] | None = None,
        journaled: Signal | None = None,
    ) -> None:
        self._journaled = journaled or Signal()
        self._rows = rows
        self._sync_journal = sync_journal
        self._synced_segment = -1  # the journal segment of the position that is durable in the database
        self._state = state
        self._trim = trim
        self._lock = trio.Lock()
        self._relieved = trio.Event()
        self._written: dict[str, Any] = {}
        self.trouble = ""
        self.in_thread = True  # simulations write without a thread

    async def run(self) -> None:
        """Write changes; runs until cancelled."""
        due_at, pace, had_changes = 0.0, IdlePace(), False
        while True:
            count = self._rows.changes.count
            await self._pause(pace.pause_s(CALM_S if count > FEW else AGE_S, count or had_changes))
            began_at, had_changes = trio.current_time(), self._rows.changes.count > 0
            if self._rows.changes.count >= MANY or began_at >= due_at:
                try:
                    await self.write()
                except Unavailable:
                    await RETRY.pause()
                now = trio.current_time()
                due_at = max(tick_within(AGE_S), now + REST * (now - began_at))

    async def _pause(self, pause_s: float) -> None:
        """Sleep for ``pause_s``, but at most ``AGE_S`` after a new journal record.

        The journal is synced when a group is written, so a longer sleep would let a power cut lose more records.
        """
        with trio.move_on_at(tick_within(pause_s)):
            await self._journaled.wait()
            await trio.sleep_until(tick_within(AGE_S))

    async def relief(self) -> None:
        """Write groups until so few changes are left in memory that more may be added."""
        while self._rows.crowded:
            await self.write()

    async def write(self) -> None:
        """Write all current changes, and the state."""
        async with self._lock:
            state = self._state()
            if self._rows.changes.count or state != self._written:
                await self._write_group(state)
                self._written = state
                position = int(state["position"])
                if self._sync_journal is not None and position >> 32 != self._synced_segment:
                    if not await self._sync():
                        return
                    self._synced_segment = position >> 32
                self._trim(position)

    async def write_durably(self) -> None:
        """Write all changes and sync the database, so that the rows outlast a power cut."""
        await self.write()
        await self._sync()

    @property
    def size_bytes(self) -> int:
        """The size of the local database."""
        return self._rows.replica.size_bytes

    async def exclusively(self, work: Callable[[Replica], None]) -> None:
        """Do ``work`` while nothing reads or writes the database."""
        async with self._lock:
            work(self._rows.replica)

    async def _sync(self) -> bool:
        try:
            await self._in_thread(self._rows.replica.sync)
        except OSError as error:
            _log.warning("the local database cannot be synced", error=str(error))
            return False
        return True

    async def _write_group(self, state: dict[str, Any]) -> None:
        group = self._rows.snapshot(list(state.items()))
        try:
            with trio.CancelScope(shield=True):  # the rows in memory must learn whether the write succeeded
                if self._sync_journal is not None:
                    await self._sync_journal()
                await self._in_thread(lambda: self._rows.replica.write(group))
        except sqlite3.Error as error:
            self._rows.not_written()
            self.trouble = f"the metadata cache cannot be written: {error}"
            _log.error("the replica cannot be written", error=str(error))
            raise Unavailable(Code.INTERNAL, self.trouble) from error
        self._rows.written()
        self.trouble = ""

    async def forget(self, inodes: set[int], names: set[tuple[int, bytes]]) -> None:
        """Write all changes, then delete these rows, which become unknown.

        The caller must have closed the ``Gate``, which keeps other tasks away from the rows. The stored journal
        position stays the same, so that a restart before the rows are rebuilt replays the changes that they lack.
        """
        async with self._lock:
            if self._rows.changes.count or self._sync_journal is not None:
                self._written = {}
                await self._write_group({UNBUILT: ALL_OWN})
            await self._delete(inodes, names)
            self._rows.clear()

    async def drop(
        self, inodes: set[int], names: set[tuple[int, bytes]], check: Callable[[], None] = lambda: None
    ) -> None:
        """Delete rows that no change of this mount has touched, while operations on other rows go on.

        Unlike ``forget``, this writes no changes first. ``check`` raises if an operation has touched the rows
        meanwhile.
        """
        async with self._lock:
            await self._delete(inodes, names)
            check()
            self._rows.forget(inodes, names)

    async def note_seq(self) -> None:
        """Write only the seq up to which the rows contain all changes by others.

        A start after a kill must know it. Otherwise, an edit that was made here on top of another device's change would
        look like a conflict with that change.
        """
        async with self._lock:
            seq = self._state()["seq"]
            with contextlib.suppress(sqlite3.Error):  # the next group writes the seq, too
                await self._in_thread(lambda: self._rows.replica.note_seq(seq), rows=1)

    async def _delete(self, inodes: set[int], names: set[tuple[int, bytes]]) -> None:
        try:
            with trio.CancelScope(shield=True):
                await self._in_thread(
                    lambda: self._rows.replica.forget(inodes, names), len(inodes) + len(names)
                )
        except sqlite3.Error as error:  # usually a full disk
            raise Unavailable(Code.INTERNAL, f"the metadata cache cannot be written: {error}") from error

    async def _in_thread(self, work: Callable[[], None], rows: int = MANY) -> None:
        if self.in_thread and rows > DIRECT_ROWS:
            await trio.to_thread.run_sync(work)
        else:
            work()
            await trio.lowlevel.checkpoint()
