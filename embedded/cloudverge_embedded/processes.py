"""Identifies processes. A pid is reused, so a process is identified by pid, start time and boot.

This module also makes child processes die with the supervisor.
"""

import ctypes
import os
import signal
import time
from collections.abc import Callable, Iterable
from pathlib import Path
from typing import Self

import msgspec

from cloudverge_host.processes import boot_id
from cloudverge_wire.serviceusers import forbid_new_privileges

_PR_SET_PDEATHSIG = 1
_LIBC = ctypes.CDLL(None, use_errno=True)
_POLL_S = 0.02


class Identity(msgspec.Struct, frozen=True):
    """One process, never confused with a later one."""

    pid: int
    started_ticks: int
    boot: str

    @classmethod
    def of(cls, pid: int) -> Self | None:
        """The process that has ``pid`` now, or None. Zombies do not count."""
        try:
            stat = Path(f"/proc/{pid}/stat").read_text(errors="replace")
        except FileNotFoundError, ProcessLookupError:
            return None
        fields = stat.rpartition(")")[2].split()  # the name before it may contain spaces and brackets
        if fields[0] in "ZX":
            return None
        return cls(pid, int(fields[19]), boot_id())

    def is_alive(self) -> bool:
        """Whether exactly this process is running."""
        return Identity.of(self.pid) == self

    def send(self, number: signal.Signals) -> None:
        """Signal this process if it is still running."""
        if self.is_alive():
            try:
                os.kill(self.pid, number)
            except ProcessLookupError:
                pass


def working_in(folder: Path) -> list[Identity]:
    """All processes whose working folder is ``folder``. For a data folder of PostgreSQL, these are its servers."""
    try:
        wanted = folder.stat()
    except FileNotFoundError:
        return []
    found = []
    for entry in Path("/proc").iterdir():
        if not entry.name.isdigit():
            continue
        try:
            seen = (entry / "cwd").stat()
        except OSError:
            continue  # ended, a kernel thread, or not accessible
        if (seen.st_dev, seen.st_ino) == (wanted.st_dev, wanted.st_ino):
            identity = Identity.of(int(entry.name))
            found += [identity] if identity else []
    return found


def stop(processes: Iterable[tuple[Identity, signal.Signals]], grace_s: float) -> None:
    """Send each process its signal, wait, then kill those that are left."""
    left = [pair for pair in processes if pair[0].is_alive()]
    for identity, number in left:
        identity.send(number)
    if not _wait_gone([identity for identity, _ in left], grace_s):
        for identity, _ in left:
            identity.send(signal.SIGKILL)
        _wait_gone([identity for identity, _ in left], grace_s)


def leash(death_signal: signal.Signals, *, is_confined: bool = False) -> Callable[[], None]:
    """A preexec function: unblocks all signals, and makes the kernel send ``death_signal`` when the parent dies.

    It must run after the change of user, which would clear the death signal. The supervisor has only one thread, so
    Python code between fork and exec is safe here. ``is_confined``: setuid programs give the child nothing.
    """
    parent = os.getpid()

    def bind() -> None:
        signal.pthread_sigmask(signal.SIG_SETMASK, ())
        if is_confined:
            forbid_new_privileges()
        _LIBC.prctl(_PR_SET_PDEATHSIG, int(death_signal), 0, 0, 0)
        if os.getppid() != parent:  # it died before prctl took effect
            os._exit(1)

    return bind


def _wait_gone(identities: list[Identity], limit_s: float) -> bool:
    deadline = time.monotonic() + limit_s
    while any(identity.is_alive() for identity in identities):
        if time.monotonic() > deadline:
            return False
        time.sleep(_POLL_S)
    return True
