"""Tells whether a program looks a name up in order to create it.

The kernel refuses ``mkdir .snapshots`` by itself if the lookup of that name finds the folder of earlier states, and its
request does not say what the lookup is for. So the mount reads the system call of the waiting thread from /proc.
"""

import os
import platform
import time
from typing import Final, NamedTuple

import trio

from cloudverge_client.metadata.virtualfolders import shows_snapshots
from cloudverge_protocol.inodes import Inode

PATH_MAX: Final = 4096
PATIENCE_S: Final = 1.0
PAUSE_S: Final = 0.0005
NEW_FOLDER_S: Final = 600.0


class _Call(NamedTuple):
    """The positions of the arguments with the new path, and with flags that must have O_CREAT."""

    path: int
    flags: int | None = None


# mknodat, mkdirat, symlinkat, linkat, renameat, renameat2, openat
_AT_CALLS: Final = (_Call(1), _Call(1), _Call(2), _Call(3), _Call(3), _Call(3), _Call(1, 2))
# mknod, mkdir, symlink, link, rename, creat, open
_OLD_CALLS: Final = (_Call(0), _Call(0), _Call(1), _Call(1), _Call(1), _Call(0), _Call(0, 1))
_GENERIC: Final = dict(zip((33, 34, 36, 37, 38, 276, 56), _AT_CALLS, strict=True))
_X86_64: Final = {
    **dict(zip((259, 258, 266, 265, 264, 316, 257), _AT_CALLS, strict=True)),
    **dict(zip((133, 83, 88, 86, 82, 85, 2), _OLD_CALLS, strict=True)),
}
CALLS: Final = {"x86_64": _X86_64, "aarch64": _GENERIC, "riscv64": _GENERIC}.get(platform.machine())


async def must_hide(found: Inode, name: bytes, thread: int) -> bool:
    """Whether the lookup of ``name`` by this thread has found a folder of earlier states that must give way.

    If the system call is unknown, the folder is hidden while it is empty and its parent is new. Then a tree with a real
    folder of this name can still be copied into the mount.
    """
    if not shows_snapshots(found):
        return False
    creates = None
    with trio.move_on_after(PATIENCE_S):  # /proc can wait for a lock of a process that waits for the mount
        creates = await trio.to_thread.run_sync(_creates, thread, name, abandon_on_cancel=True)
    if creates is None:
        return not found.entries and time.time() - found.btime_ns / 1e9 < NEW_FOLDER_S
    return creates


def _creates(thread: int, name: bytes) -> bool | None:
    """None if this process may not look, as with ``kernel.yama.ptrace_scope``, or does not know the machine's calls."""
    if CALLS is None:
        return None
    try:
        number, *arguments = _system_call(thread)
        call = CALLS.get(number)
        if call is None or (call.flags is not None and not arguments[call.flags] & os.O_CREAT):
            return False
        with open(f"/proc/{thread}/mem", "rb", buffering=0) as memory:
            path = os.pread(memory.fileno(), PATH_MAX, arguments[call.path]).partition(b"\0")[0]
    except OSError, ValueError, OverflowError:
        return None
    return path.rstrip(b"/").rpartition(b"/")[2] == name


def _system_call(thread: int) -> list[int]:
    """Its number and its arguments. Raises OSError, and ValueError if the thread does not begin to wait."""
    deadline = time.monotonic() + PATIENCE_S
    while True:
        with open(f"/proc/{thread}/syscall") as file:
            words = file.read().split()
        if words != ["running"] or time.monotonic() > deadline:
            return [int(word, 0) for word in words]
        time.sleep(PAUSE_S)  # the thread has sent its request, but does not sleep yet
