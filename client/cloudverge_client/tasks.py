"""The background tasks of an open space, and what an unexpected error in each of them leads to (invariant I17)."""

from collections.abc import Awaitable, Callable
from enum import Enum, auto
from typing import Final

import structlog
import trio

from cloudverge_client.waiting import RetryPolicy

RESTARTS: Final = RetryPolicy(1.0)

_log = structlog.get_logger()


class OnFailure(Enum):
    """What an error in a task leads to.

    A task may restart only if it keeps no state between its rounds that an error could leave half changed.
    """

    RESTART = auto()
    # ``OpenSpace.keep`` makes the mount read-only. The next mount continues from the journal.
    STOP_CHANGES = auto()


class Task(Enum):
    """The background tasks. Each has a label for messages, and a rule for its failure."""

    SESSION = "session", OnFailure.STOP_CHANGES
    CONTENT = "content", OnFailure.STOP_CHANGES
    NAMES = "vfs", OnFailure.STOP_CHANGES
    SENDER = "sending changes", OnFailure.STOP_CHANGES
    DATABASE = "writing the local database", OnFailure.STOP_CHANGES
    PREFETCH = "loading folders ahead", OnFailure.STOP_CHANGES
    JOURNAL = "repeating failed writes of the journal", OnFailure.STOP_CHANGES
    REMOTE_CHANGES = "following other devices", OnFailure.STOP_CHANGES
    DEFRAGMENT = "defragmenting", OnFailure.STOP_CHANGES
    LEASES = "answering recalls", OnFailure.STOP_CHANGES
    IDLE_LEASES = "returning unused leases", OnFailure.STOP_CHANGES
    LENT_FOLDERS = "completing renames", OnFailure.STOP_CHANGES
    LOCKS = "reporting locks", OnFailure.STOP_CHANGES
    UPLOADS = "uploads", OnFailure.STOP_CHANGES
    DOWNLOADS = "downloads", OnFailure.STOP_CHANGES
    INOTIFY = "inotify events", OnFailure.STOP_CHANGES

    TICKETS = "tickets", OnFailure.RESTART
    DISK_CACHE = "disk cache", OnFailure.RESTART
    SPILL = "freeing the spill", OnFailure.RESTART
    SHELF = "tidying the saves of deleted files", OnFailure.RESTART
    CACHE_GAPS = "filling gaps", OnFailure.RESTART
    IDLE_CACHE = "shrinking the disk cache", OnFailure.RESTART
    LANE = "upload lane", OnFailure.RESTART
    SPARE_CHUNKS = "spare chunks", OnFailure.RESTART
    SEALING = "sealing", OnFailure.RESTART
    MISSING_COPIES = "looking for missing copies", OnFailure.RESTART
    TENDING = "tending", OnFailure.RESTART
    UPLOAD_MARKS = "ending upload marks", OnFailure.RESTART
    OUTAGE = "probing servers", OnFailure.RESTART
    LAST_COPIES = "saving last copies", OnFailure.RESTART
    STARTING_ROOM = "returning to the local disk", OnFailure.RESTART
    LISTINGS = "listings", OnFailure.RESTART
    TRASH_POLICY = "following the trash", OnFailure.RESTART
    RETURNED_SHARES = "returning shares", OnFailure.RESTART
    PINS = "pins", OnFailure.RESTART
    PINNED_BYTES = "pinned bytes", OnFailure.RESTART
    NOTIFICATIONS = "notifications", OnFailure.RESTART

    def __init__(self, label: str, on_failure: OnFailure) -> None:
        self.label, self.on_failure = label, on_failure

    def start(self, nursery: trio.Nursery, work: Callable[[], Awaitable[None]]) -> None:
        """``run`` in the background."""
        nursery.start_soon(self.run, work, name=self.label)

    async def run(self, work: Callable[[], Awaitable[None]]) -> None:
        """Run ``work`` under the rule of this task, until it returns or is cancelled."""
        while True:
            try:
                return await work()
            except Exception as error:
                if self.on_failure is OnFailure.STOP_CHANGES:
                    error.add_note(f"in the background task: {self.label}")
                    raise
                _log.error("a background task failed and starts again", work=self.label, exc_info=error)
            await RESTARTS.pause()
