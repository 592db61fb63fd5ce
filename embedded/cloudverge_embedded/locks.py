"""File locks. The kernel releases them when the process ends, so a lock is never stale."""

import contextlib
import fcntl
import os
import time
from collections.abc import Iterator
from pathlib import Path

from cloudverge_protocol.errors import Code, Unavailable

_POLL_S = 0.02


@contextlib.contextmanager
def try_lock(path: Path) -> Iterator[bool]:
    """Take the lock and write our pid to the file. Yields False if another process has it."""
    descriptor = os.open(path, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
    try:
        mine = _acquire(descriptor)
        if mine:
            # In place, with a fixed width: a full disk has no new block, and cv down must work there.
            os.pwrite(descriptor, f"{os.getpid():<10}\n".encode(), 0)
        yield mine
    finally:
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
    """The pid of the process that has the lock, or None if it is free."""
    try:
        descriptor = os.open(path, os.O_RDWR | os.O_CLOEXEC)
    except FileNotFoundError:
        return None
    try:
        if _acquire(descriptor, fcntl.LOCK_SH):  # several processes may look at the same time
            return None
        content = os.pread(descriptor, 32, 0).strip()
        return int(content) if content else None
    finally:
        os.close(descriptor)


def _acquire(descriptor: int, kind: int = fcntl.LOCK_EX) -> bool:
    try:
        fcntl.flock(descriptor, kind | fcntl.LOCK_NB)
    except BlockingIOError:
        return False
    return True
