"""Tells whether a process still runs."""

from functools import cache
from pathlib import Path


def start_time(pid: int) -> int:
    """The start time of a process, in ticks since boot; 0 if the process has ended.

    Linux calls a process a zombie as soon as its main thread has ended. Its files, locks and ports stay open until the
    last thread has ended, too. A caller that went on earlier would find a mount busy, or a port in use.
    """
    try:
        stat = Path(f"/proc/{pid}/stat").read_text(errors="replace")
    except FileNotFoundError, ProcessLookupError, PermissionError:
        return 0
    fields = stat.rpartition(")")[2].split()  # the name before the bracket may contain spaces and brackets
    state, threads, started = fields[0], int(fields[17]), int(fields[19])
    return 0 if state in "ZX" and threads <= 1 else started


@cache
def boot_id() -> str:
    """An id that changes with each start of the machine; "": not known."""
    try:
        return Path("/proc/sys/kernel/random/boot_id").read_text().strip()
    except OSError:
        return ""
