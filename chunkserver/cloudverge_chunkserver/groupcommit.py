"""Group commit: all requests that wait for a chunk to become durable share one fdatasync.

A sync covers the bytes that the chunk has when the sync begins. Later appends wait for the next one. After a failed
sync, the chunk accepts no more bytes, and keeps those that were durable before. The kernel may have dropped the data,
so a second fdatasync could succeed although the data is lost (I2). The log records this for the next start.
"""

import asyncio
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from functools import partial

import structlog

from cloudverge_chunkserver.chunks import OpenChunk
from cloudverge_chunkserver.disk import Disk, Part, fault_of
from cloudverge_chunkserver.redo import Written

log = structlog.get_logger("cloudverge.chunkserver")


class Workers:
    """The threads for calls that wait for the disk."""

    def __init__(self, threads: int = 8) -> None:
        self._pool = ThreadPoolExecutor(threads, thread_name_prefix="disk")

    async def run[**P, T](self, call: Callable[P, T], *args: P.args, **kwargs: P.kwargs) -> T:
        """Run ``call`` in a thread."""
        return await asyncio.get_running_loop().run_in_executor(self._pool, lambda: call(*args, **kwargs))

    def close(self) -> None:
        """Wait for running calls, then end the threads."""
        self._pool.shutdown(wait=True)


class Commits:
    """The running syncs, at most one per chunk."""

    def __init__(self, disk: Disk, workers: Workers) -> None:
        self._disk = disk
        self._workers = workers
        self._running: dict[OpenChunk, asyncio.Task[None]] = {}

    def durable_at_once(self, chunk: OpenChunk, length: int) -> bool:
        """Whether ``length`` bytes are durable, or can become so without waiting for a device."""
        if self._disk.in_memory and chunk.sync_fault is None and (chunk.durable < length or not chunk.named):
            self._next_sync(chunk)()
        return chunk.durable >= length and chunk.named

    async def durable(self, chunk: OpenChunk, length: int, log_end: int = 0) -> None:
        """Return when the first ``length`` bytes (and the log up to ``log_end``) are fsynced, or raise."""
        while chunk.durable < length or chunk.log_durable < log_end or not chunk.named:
            if chunk.sync_fault is not None:
                self._log_fault(chunk)
                raise fault_of(chunk.sync_fault, chunk.header.chunk)
            if self._disk.in_memory:
                self._next_sync(chunk)()
                continue
            running = self._running.get(chunk)
            if running is None:
                running = self._running[chunk] = asyncio.create_task(self._commit(chunk))
            await asyncio.shield(running)

    def _log_fault(self, chunk: OpenChunk) -> None:
        if chunk.is_fault_logged or not chunk.loggable:
            return
        record, crc = chunk.lost_record()
        try:
            self._disk.write(chunk.header.chunk, Part.LOG, chunk.log_end, record)
        except OSError as error:
            log.error("a failed sync could not be recorded", chunk=chunk.header.chunk, reason=str(error))
            return
        chunk.logged(record, crc)
        chunk.is_fault_logged = True

    async def _commit(self, chunk: OpenChunk) -> None:
        try:
            await self._workers.run(self._next_sync(chunk))
        finally:
            # Not in a done callback, which runs one iteration later. A request in between would find a finished
            # sync, wait for it without yielding, and loop forever.
            del self._running[chunk]

    def _next_sync(self, chunk: OpenChunk) -> Callable[[], None]:
        """Returns a function that syncs all that the chunk has now.

        A closed chunk does not use its redo file, because ``unsynced`` lacks the log records that close a chunk.
        """
        writes = chunk.unsynced.take()
        return partial(self._sync, chunk, chunk.length, chunk.log_end, [] if chunk.closed else writes)

    def _sync(self, chunk: OpenChunk, length: int, log_end: int, writes: list[Written]) -> None:
        """Sync a chunk, in a thread. The fields that this sets are the only ones changed outside the event loop."""
        number = chunk.header.chunk
        try:
            if not (chunk.named and chunk.redo.store(self._disk, number, writes)):
                self._disk.sync(number, Part.DATA, Part.LOG)
                chunk.redo.reset()
            if not chunk.named:
                self._disk.sync_names(number)
        except OSError as error:
            chunk.sync_fault = error
            return
        chunk.named = True
        chunk.durable = max(chunk.durable, length)
        chunk.log_durable = max(chunk.log_durable, log_end)
