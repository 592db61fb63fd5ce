"""Serve a MemoryFiles at a mountpoint: ``serve.py MOUNTPOINT FAULTS REQUEST_TIMEOUT_S BINDING [OPTION...]``.

The file FAULTS lists the operations that must fail: ``raise:OPERATION`` or ``hang:OPERATION``. It need not exist.
A request for the extended attribute ``user.fail.WAY`` fails in one of the ways of ``failures``.
After SIGUSR1, a thread tells the kernel to forget the inode whose number is the first word in FAULTS.
The program prints ``ready`` when it has started. At the end it prints a JSON object with the CPU time, the longest time
that another task had to wait, and the number of calls of each operation.
"""

import collections
import contextlib
import functools
import json
import os
import signal
import sys
import threading
import time
from functools import partial
from pathlib import Path

import trio
from failures import WAYS
from memoryfiles import MemoryFiles

from cloudverge_mount.kernel.bindings import make_mount
from cloudverge_mount.process import logs


class Faulty:
    """A file system whose operations fail as listed in the file FAULTS."""

    def __init__(self, files: MemoryFiles, faults: Path) -> None:
        self._files = files
        self._faults = faults
        self.asked = collections.Counter()

    def __getattr__(self, operation: str):
        return functools.partial(self._run, operation, getattr(self._files, operation))

    async def getxattr(self, ino, name):
        way = name.decode().removeprefix("user.fail.")
        if way in WAYS:
            await WAYS[way][0]()
        return await self._run("getxattr", self._files.getxattr, ino, name)

    async def _run(self, operation, function, *arguments):
        self.asked[operation] += 1
        faults = ""
        with contextlib.suppress(FileNotFoundError):
            faults = self._faults.read_text()
        words = faults.split()
        if f"raise:{operation}" in words:
            raise RuntimeError(f"{operation} was told to fail")
        if f"hang:{operation}" in words:
            print(f"{operation} hangs", file=sys.stderr, flush=True)
            await trio.sleep_forever()
        return await function(*arguments)


async def serve(mountpoint: Path, faults: Path, timeout_s: float, kind: str, more: list[str]) -> None:
    faulty = Faulty(MemoryFiles(os.getuid(), os.getgid()), faults)
    options = {"default_permissions", "fsname=memory", *more}
    if os.getuid() == 0:
        options |= {"suid", "dev", "allow_other"}
    kernel = make_mount(kind, faulty, mountpoint, options, timeout_s)
    kernel.attach()
    forget = partial(
        threading.Thread,
        daemon=True,
        target=lambda: kernel.invalidate_inode(int(faults.read_text().split()[0])),
    )
    signal.signal(signal.SIGUSR1, lambda *_: forget().start())
    print("ready", flush=True)
    started = time.process_time()
    async with trio.open_nursery() as nursery:
        nursery.start_soon(beat)
        await kernel.serve()
        nursery.cancel_scope.cancel()
    kernel.detach()
    said = {
        "cpu_s": time.process_time() - started,
        "longest_pause_s": max(PAUSES, default=0.0),
        "asked": faulty.asked,
    }
    print(json.dumps(said), flush=True)


PAUSES: list[float] = []


async def beat() -> None:
    """Measure how long another task of the loop has to wait, in CPU time: other processes do not count."""
    while True:
        before = time.process_time()
        await trio.sleep(0.01)
        PAUSES.append(time.process_time() - before)


if __name__ == "__main__":
    logs.set_up()
    trio.run(serve, Path(sys.argv[1]), Path(sys.argv[2]), float(sys.argv[3]), sys.argv[4], sys.argv[5:])
