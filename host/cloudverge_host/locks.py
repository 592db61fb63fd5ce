"""File locks. The kernel releases them when the process ends, so a lock is never stale.

All are locks of flock(2), which does not notice those of fcntl(2). A server or mount that has run since before an
upgrade holds such a lock, so the kind must not change.
"""

import contextlib
import fcntl
import os
import time
from collections.abc import Iterator
from pathlib import Path

from cloudverge_host.files import open_foreign
from cloudverge_protocol.errors import Code, Unavailable

_POLL_S = 0.02


def take_lock(path: Path, *, notes_pid: bool = False) -> int | None:
    """A descriptor that holds the lock until it is closed; None if another one has the lock. Raises OSError.

    ``notes_pid``: for ``holder_of``. Without it, nothing is written to the file.
    """
    descriptor = os.open(
        path, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC | (os.O_NOFOLLOW if notes_pid else 0), 0o600
    )
    with contextlib.ExitStack() as unless_taken:
        unless_taken.callback(os.close, descriptor)
        if not acquire(descriptor):
            return None
        if notes_pid:
            # In place, with a fixed width: a full disk has no new block, and cv down must work there.
            os.pwrite(descriptor, f"{os.getpid():<10}\n".encode(), 0)
        unless_taken.pop_all()
    return descriptor


@contextlib.contextmanager
def try_lock(path: Path) -> Iterator[bool]:
    """Take the lock and write our pid to the file. Yields False if another process has it."""
    descriptor = take_lock(path, notes_pid=True)
    try:
        yield descriptor is not None
    finally:
        if descriptor is not None:
            os.close(descriptor)


@contextlib.contextmanager
def wait_for_lock(path: Path, limit_s: float) -> Iterator[None]:
    """Wait for the lock; raises Unavailable(TIMEOUT) if it is not released in time."""
    deadline = time.monotonic() + limit_s
    while True:
        with try_lock(path) as mine:
            if mine:
                yield
                return
        if time.monotonic() > deadline:
            raise Unavailable(
                Code.TIMEOUT, f"another process has held {path} for {limit_s:.0f} s: try again later"
            )
        time.sleep(_POLL_S)


def holder_of(path: Path) -> int | None:
    """The pid that the holder of the lock has noted, or None if it is free. Raises OSError."""
    note = _note_of_holder(path)
    return int(note) if note and note.isdigit() else None


def is_locked(path: Path) -> bool:
    """Whether a process has the lock. False also if we may not look."""
    try:
        return _note_of_holder(path) is not None
    except OSError:
        return False


def _note_of_holder(path: Path) -> bytes | None:
    if (descriptor := open_foreign(path)) is None:
        return None
    try:
        is_free = acquire(descriptor, fcntl.LOCK_SH)  # several processes may look at the same time
        return None if is_free else os.pread(descriptor, 32, 0).strip()
    finally:
        os.close(descriptor)


def acquire(descriptor: int, kind: int = fcntl.LOCK_EX) -> bool:
    """Lock an open file or folder; returns False if another descriptor has the lock. Raises OSError."""
    try:
        fcntl.flock(descriptor, kind | fcntl.LOCK_NB)
    except BlockingIOError:
        return False
    return True


def release(descriptor: int) -> None:
    """Unlock, also for the processes that have inherited the descriptor."""
    fcntl.flock(descriptor, fcntl.LOCK_UN)
