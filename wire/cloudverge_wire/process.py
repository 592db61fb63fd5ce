"""The life of a server process: logs, event loop, ready file, and a clean stop at SIGTERM or SIGINT.

``run`` is the main function of each server. It enters ``start(settings)``, an async context manager that yields the
endpoints. Then it writes the ready file, waits for a signal, and leaves the context. A second signal ends the process
at once.
"""

import asyncio
import ctypes
import json
import os
import resource
import signal
import sys
from collections.abc import Callable
from contextlib import AbstractAsyncContextManager, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Final

import structlog
import uvloop

from cloudverge_host.files import write_atomically
from cloudverge_protocol.errors import CloudVergeError, file_error
from cloudverge_wire.logging import set_up_logging
lazy from cloudverge_wire.arguments import ServerSettings

M_TRIM_THRESHOLD: Final = -1
M_MMAP_THRESHOLD: Final = -3
KEPT_BYTES: Final = 64 * 1024 * 1024
FRAME_BYTES: Final = 8 * 1024 * 1024  # larger than any buffer of a frame

log = structlog.get_logger("cloudverge.process")


@dataclass(frozen=True)
class Endpoints:
    """The addresses of a running server."""

    http: str
    frames: str | None = None  # "host:port"


def write_ready_file(path: Path, endpoints: Endpoints) -> None:
    """Write {"http", "frames", "pid"} atomically."""
    facts = {"http": endpoints.http, "frames": endpoints.frames, "pid": os.getpid()}
    write_atomically(path, json.dumps(facts).encode(), 0o644, is_durable=False)


class _Stop:
    """Handles the first signal: cancels a server that is still starting, and tells a running one to stop."""

    def __init__(self) -> None:
        self._asked = asyncio.Event()
        self._running = False
        self._main = asyncio.current_task()
        loop = asyncio.get_running_loop()
        for number in (signal.SIGTERM, signal.SIGINT):
            loop.add_signal_handler(number, self._on_signal)
        signal.pthread_sigmask(signal.SIG_UNBLOCK, [signal.SIGTERM])  # cv join holds it back until now

    def _on_signal(self) -> None:
        loop = asyncio.get_running_loop()
        for number in (signal.SIGTERM, signal.SIGINT):
            loop.remove_signal_handler(number)  # the next one ends the process at once
            signal.signal(number, signal.SIG_DFL)
        self._asked.set()
        if not self._running and self._main is not None:
            self._main.cancel()

    async def wait(self) -> None:
        self._running = True
        await self._asked.wait()


async def _serve[S: ServerSettings](
    settings: S, start: Callable[[S], AbstractAsyncContextManager[Endpoints]]
) -> None:
    stop = _Stop()
    async with start(settings) as endpoints:
        if settings.ready_file is not None:
            write_ready_file(settings.ready_file, endpoints)
        log.info("ready", http=endpoints.http, frames=endpoints.frames)
        await stop.wait()
        if settings.ready_file is not None:
            settings.ready_file.unlink(missing_ok=True)


def raise_file_limit() -> int:
    """Allow as many open files as the system permits, because each connection needs one; returns the number."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    with suppress(ValueError, OSError):
        resource.setrlimit(resource.RLIMIT_NOFILE, (hard, hard))
        soft = hard
    return soft


def keep_buffers() -> None:
    """Let the allocator keep the memory of frames. Otherwise each frame costs a page fault for every 4 KiB."""
    mallopt = getattr(ctypes.CDLL(None), "mallopt", None)
    if mallopt is not None:
        mallopt(M_TRIM_THRESHOLD, KEPT_BYTES)
        mallopt(M_MMAP_THRESHOLD, FRAME_BYTES)


def run[S: ServerSettings](
    name: str, settings: S, start: Callable[[S], AbstractAsyncContextManager[Endpoints]]
) -> int:
    """Serve until told to stop; returns the exit status (1: could not start, the reason is on stderr)."""
    set_up_logging(name)
    raise_file_limit()
    keep_buffers()
    try:
        uvloop.run(_serve(settings, start))
    except asyncio.CancelledError:
        return 0  # told to stop before it had started
    except CloudVergeError as error:
        print(f"cloudverge-{name}: {error.message}", file=sys.stderr)
        return 1
    except OSError as error:
        print(f"cloudverge-{name}: {file_error(error).message}", file=sys.stderr)
        return 1
    return 0
