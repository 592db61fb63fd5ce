"""A program of ours that reads users' files in a process of its own, with limits on its time and memory.

A process answers one request at a time, each with the length in four bytes and then the bytes. It starts when it
is needed, and again after it has taken too long or has ended.
"""

import struct
import subprocess
import sys
from collections.abc import Hashable
from typing import Final

import structlog
import trio

from cloudverge_wire.limits import Turns

PROCESSES: Final = 2

_log = structlog.get_logger()


class Worker:
    """Runs the module with this name. A caller has one process at a time, so another one stays free for others."""

    def __init__(self, module: str) -> None:
        self._all = [_Process(module) for _ in range(PROCESSES)]
        self._idle = list(self._all)
        self._free, self._turns = trio.Semaphore(PROCESSES), Turns(1, trio.Semaphore)

    async def ask(self, caller: Hashable, within_s: float, *request: bytes) -> bytes | None:
        """None if it has failed. Callers take turns, however many requests each has."""
        async with self._turns.of(caller), self._free:
            # A caller whose files end processes starts its own again, and leaves the running one to others.
            process = max(self._idle, key=lambda each: (each.last_caller == caller, each.is_running))
            self._idle.remove(process)
            process.last_caller = caller
            try:
                return await process.ask(within_s, *request)
            finally:
                self._idle.append(process)

    async def aclose(self) -> None:
        """End the processes."""
        for each in self._all:
            await each.aclose()


class _Process:
    def __init__(self, module: str) -> None:
        self._module = module
        self._process: trio.Process | None = None
        self.last_caller: Hashable = None

    @property
    def is_running(self) -> bool:
        return self._process is not None

    async def ask(self, within_s: float, *request: bytes) -> bytes | None:
        made = None
        try:
            with trio.move_on_after(within_s):
                made = await self._ask(*request)
        except (trio.BrokenResourceError, trio.ClosedResourceError, EOFError):
            _log.info("a program for previews has ended", module=self._module)
        finally:
            if made is None:  # also if the request was cancelled: the next one must not get this answer
                await self.aclose()
        return made

    async def _ask(self, *request: bytes) -> bytes:
        if self._process is None or self._process.poll() is not None:
            command = [sys.executable, "-P", "-m", self._module]
            self._process = await trio.lowlevel.open_process(
                command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, env={}, cwd="/"
            )
        process = self._process
        assert process.stdin is not None
        for part in request:
            await process.stdin.send_all(part)
        (length,) = struct.unpack("<L", await _exactly(process, 4))
        return await _exactly(process, length)

    async def aclose(self) -> None:
        """End the program."""
        if self._process is not None:
            self._process.kill()
            with trio.CancelScope(shield=True):
                await self._process.wait()
            self._process = None


async def _exactly(process: trio.Process, length: int) -> bytes:
    assert process.stdout is not None
    data = bytearray()
    while len(data) < length:
        piece = await process.stdout.receive_some(length - len(data))
        if not piece:
            raise EOFError
        data += piece
    return bytes(data)
