"""Decides which unlink and rmdir calls are one *deletion*, which a restore takes back together (I12).

The kernel sends ``rm -r plans`` as one call for each name. Each call gets the number of its deletion, which goes with
the operation through the journal to the trash. So it does not matter how long the command runs, or when it is sent.

A deletion is what one process deletes, with two corrections:
- ``find -exec rm`` and ``xargs rm`` start many processes for one command. These count as their parent.
- A file manager or a Samba server runs for weeks, and deletes for many reasons. So a pause of ``PAUSE_S`` ends its
  deletion. No pause ends that of a command such as ``rm``, which may be waiting for an answer, or be stopped.

Where this is wrong, as for a loop in a shell, it divides too much. A restore then names the rest, and reveals nothing.
"""

import secrets
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from typing import Final, NamedTuple

import trio
from cachetools import LRUCache

PAUSE_S: Final = 10.0
KNOWN_MAX: Final = 1_000  # processes, and threads
RUNNERS: Final = (b"find", b"xargs")
COMMANDS: Final = (b"rm", *RUNNERS)


def new_deletion() -> int:
    """A number for a deletion. It is random, because devices must choose different ones while they are offline."""
    return 1 << 62 | secrets.randbits(62)


class Process(NamedTuple):
    """A process. ``mark`` tells it from an earlier one with the same pid."""

    pid: int = 0
    mark: int = 0
    name: bytes = b""
    parent: int = 0


def process_of(thread: int) -> Process:
    """The process of a thread. All that /proc does not show count as one, such as those in other pid namespaces."""
    # The file ``stat`` has the start time, but reading it waits for an exec, which may be waiting for this mount.
    try:
        lines = Path(f"/proc/{thread}/status").read_bytes().split(b"\n")
        fields = dict(
            line.split(b":\t", 1) for line in lines if line.startswith((b"Name:", b"Tgid:", b"PPid:"))
        )
        pid = int(fields[b"Tgid"])
        return Process(pid, Path(f"/proc/{pid}").stat().st_ctime_ns, fields[b"Name"], int(fields[b"PPid"]))
    except OSError, KeyError, ValueError:
        return Process()


@dataclass(slots=True)
class Deleter:
    """A process with its present deletion. Use it as a context manager around each call, which gives the number."""

    process: Process
    number: int
    active_at: float

    def __enter__(self) -> int:
        self.active_at = trio.current_time()
        return self.number

    def __exit__(self, *_: object) -> None:
        self.active_at = trio.current_time()  # the time that a call waits for the servers is no pause

    def is_active(self) -> bool:
        """Whether its last call was so recent that the next one belongs to the same deletion."""
        return trio.current_time() - self.active_at < PAUSE_S


class Deleters:
    """The processes that have deleted lately."""

    def __init__(self, find: Callable[[int], Process] = process_of) -> None:
        self._find = find
        self._by_thread: LRUCache[int, Deleter] = LRUCache(KNOWN_MAX)
        self._by_pid: LRUCache[int, Deleter] = LRUCache(KNOWN_MAX)

    def of(self, thread: int) -> Deleter:
        """The deleter for a call of this thread. 0 stands for this program itself, and for unknown threads."""
        deleter = self._by_thread.get(thread)
        if deleter is None or not deleter.is_active():
            deleter = self._by_thread[thread] = self._of_process(self._find(thread) if thread else Process())
        return deleter

    def _of_process(self, process: Process) -> Deleter:
        if process.parent and (parent := self._find(process.parent)).name in RUNNERS:
            process = parent
        known = self._by_pid.get(process.pid)
        if known is None or not (
            known.is_active() or (known.process == process and process.name in COMMANDS)
        ):
            known = self._by_pid[process.pid] = Deleter(process, new_deletion(), trio.current_time())
        return known
