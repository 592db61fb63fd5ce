"""Decides which unlink and rmdir calls are one *deletion*, which a restore takes back together (I12).

The kernel sends ``rm -r plans`` as one call for each name. Each call gets the number of its deletion, which goes with
the operation through the journal to the trash. So it does not matter how long the command runs, or when it is sent.

A deletion is what one process or one WebDAV app deletes, with these corrections:
- ``find -exec rm`` and ``xargs rm`` start many processes for one command. These count as their parent.
- A file manager or a Samba server runs for weeks, and deletes for many reasons. So a pause of ``PAUSE_S`` ends its
  deletion, and so do shorter ones that add up to ``PAUSES_MAX_S``. No pause ends that of a command such as ``rm``,
  which may be waiting for an answer, or be stopped.
- A busy program never pauses, because it makes and deletes temporary files. So files that were made after a deletion
  began do not keep it going. It ends among them only at one that is newer than the last call, so that a new tree stays
  in one piece.

Where this is wrong, as for a loop in a shell, it divides too much. A restore then names the rest, and reveals nothing.
"""

import secrets
from collections.abc import Callable
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final, NamedTuple, Self

import trio
from cachetools import LRUCache

PAUSE_S: Final = 10.0
PAUSES_MAX_S: Final = 3600.0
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
    """A process or an app with its present deletion. Enter ``deleting`` around each call, which gives the number."""

    process: Process = field(default_factory=Process)
    number: int = field(default_factory=new_deletion)
    active_at: float = field(default_factory=trio.current_time)
    _began_ns: int = 0  # the date of the deletion's first call
    _called_ns: int = 0  # the date of its last call
    _paused_s: float = 0.0  # the sum of its pauses
    _stale_s: float = 0.0  # the sum of the pauses since it last removed a file that is older than itself

    def deleting(self, born_ns: int, now_ns: int) -> Self:
        """Note that the next call deletes a file or folder that was made at ``born_ns``. That may begin a deletion."""
        pause_s = trio.current_time() - self.active_at
        self._paused_s += pause_s
        self._stale_s += pause_s
        self._began_ns = self._began_ns or now_ns
        is_in_new_tree = self._began_ns < born_ns < self._called_ns and pause_s < PAUSE_S
        has_ended = self._paused_s >= PAUSES_MAX_S or (self._stale_s >= PAUSE_S and not is_in_new_tree)
        if has_ended and self.process.name not in COMMANDS:
            self.number, self._began_ns, self._paused_s = new_deletion(), now_ns, 0.0
        if not self._began_ns < born_ns <= now_ns:  # a later date is from another device's wrong clock
            self._stale_s = 0.0
        self._called_ns = now_ns
        return self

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
            known = self._by_pid[process.pid] = Deleter(process)
        return known
