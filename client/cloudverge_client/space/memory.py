"""Settings of the allocator and the garbage collector: return unused memory early, and collect rarely."""

import ctypes
import gc
import time
from typing import Final

import trio

from cloudverge_client.waiting import Rounds
from cloudverge_protocol.bufferpool import BUFFERS

M_TRIM_THRESHOLD: Final = -1
M_MMAP_THRESHOLD: Final = -3
M_ARENA_MAX: Final = -8
ARENAS: Final = 2  # for threads that write to the disk; each arena keeps memory for itself
TRIM_THRESHOLD_BYTES: Final = 32 * 1024 * 1024
# Buffers of writes, reads and frames (128 KiB to 4 MiB) come from the heap. glibc would map each one by itself, and the
# page faults would halve the speed of streams.
MMAP_THRESHOLD_BYTES: Final = 8 * 1024 * 1024
TRIM_EVERY_S: Final = 20.0
BUSY_CPU_S: Final = 0.1  # a process that has used more CPU time between two trims counts as busy
# The garbage collector runs after this many new objects. It does not track most of this program's values.
YOUNG_OBJECTS: Final = 20_000


def tune_allocator() -> None:
    """Limit the memory that the allocator keeps. Call it before threads start. Does nothing without glibc."""
    mallopt = getattr(ctypes.CDLL(None), "mallopt", None)
    if mallopt is not None:
        mallopt(M_ARENA_MAX, ARENAS)
        mallopt(M_TRIM_THRESHOLD, TRIM_THRESHOLD_BYTES)
        mallopt(M_MMAP_THRESHOLD, MMAP_THRESHOLD_BYTES)


def settle() -> None:
    """Exclude all objects that exist now from garbage collection: they stay until the process ends."""
    gc.collect()
    gc.freeze()
    gc.set_threshold(YOUNG_OBJECTS, 20, 20)


async def trim_now_and_then() -> None:
    """Give free memory back to the system; runs until cancelled."""
    trim = getattr(ctypes.CDLL(None), "malloc_trim", None)
    if trim is None:
        return
    used_s = 0.0
    async for _ in Rounds(TRIM_EVERY_S):
        BUFFERS.release()
        before_s, used_s = used_s, time.process_time()
        if used_s - before_s > BUSY_CPU_S:
            await trio.to_thread.run_sync(trim, 0)
        else:
            trim(0)  # the trim is quick, and a thread would cost an idle process several wake-ups
