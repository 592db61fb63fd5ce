"""Shows whether another process has reached a system call that waits."""

import contextlib
from pathlib import Path

from tests.fixtures.waiting import wait_until


def thread_states(pid: int) -> list[str]:
    """The letter of ps(1) for each thread."""
    found = []
    for thread in Path(f"/proc/{pid}/task").iterdir():
        with contextlib.suppress(FileNotFoundError, ProcessLookupError):  # it has just ended
            found.append((thread / "stat").read_text().rpartition(")")[2].split()[0])
    return found


def wait_until_blocked(pid: int, states: str = "S") -> None:
    """For a program that has printed a line just before its call. A wait for a page has the state D."""
    wait_until(lambda: thread_states(pid)[0] in states, what=f"process {pid} waits in its call")
