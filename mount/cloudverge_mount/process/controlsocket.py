"""The control socket of a running mount, for ``cv status``, ``cv sync``, ``cvumount`` and others.

Requests and answers are lines of JSON. A request is ``{"do": "status"}``, ``{"do": "sync"}`` or ``{"do": "end"}``.
``pastrequests`` and ``ondevice`` have further requests. Their answer is one line, after others while the mount is
working. These are empty, or have only ``progress``, with the fields of ``progress.Progress``.

- "status" has one line as its answer. "progress" is the same without what only the servers know.
- "sync" has lines of progress (the figures of the status). The last line has ``done`` true, or ``error`` with the
  reason.
- "end" asks a mount to end that is no longer in the mount table, but that another mount namespace or an open file
  still holds. A mount that is in the mount table refuses. A share ends unless it has open files.

A request names its protocol version as "protocol". With another version, only those in ``FOR_ENDING`` are served.

The mount answers only its own user and root. The socket is in a private folder, and the mount also checks the uid of
the peer. ``controlclient`` has the function that asks.
"""

import contextlib
import json
import os
import select
import socket
import struct
from collections.abc import Awaitable, Callable, Mapping
from dataclasses import asdict
from pathlib import Path
from typing import Any, Final

import structlog
import trio

from cloudverge_client.progress import Progress, watching_progress
from cloudverge_client.space.abandonment import watching_caller
from cloudverge_client.space.requests import Answer, Handler, Request
from cloudverge_client.status import (
    MountStatus,
)
from cloudverge_client.waiting import Rounds
from cloudverge_mount.process.controlclient import FOR_ENDING, OTHER_VERSION
from cloudverge_protocol.errors import CloudVergeError, Code
from cloudverge_protocol.ids import PROTOCOL_VERSION

REQUEST_BYTES_MAX: Final = 64 * 1024
PROGRESS_EVERY_S: Final = 0.25
LIFE_EVERY_S: Final = 0.5
REQUEST_TIMEOUT_S: Final = 5.0

_log = structlog.get_logger()


class ControlServer:
    """Answers at ``path``. ``status`` may ask the servers, ``progress`` does not; ``sync`` is the barrier.

    ``others``: the handlers of further requests. ``otherwise`` gets all remaining ones.
    """

    def __init__(
        self,
        path: Path,
        status: Callable[[], Awaitable[MountStatus]],
        progress: Callable[[], MountStatus],
        sync: Callable[[], Awaitable[None]],
        end: Callable[[], None],
        others: Mapping[str, Handler] | None = None,
        otherwise: Handler | None = None,
    ) -> None:
        self._path = path
        self._status = status
        self._progress = progress
        self._sync = sync
        self._end = end
        self._others = others or {}
        self._otherwise = otherwise

    async def run(self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Serve until cancelled; the socket is removed at the end."""
        self._path.unlink(missing_ok=True)
        with trio.socket.socket(socket.AF_UNIX) as listener:
            await listener.bind(os.fspath(self._path))
            self._path.chmod(0o600)
            listener.listen(16)
            task_status.started()
            try:
                await trio.serve_listeners(self._serve, [trio.SocketListener(listener)])
            finally:
                self._path.unlink(missing_ok=True)

    async def _serve(self, stream: trio.SocketStream) -> None:
        try:
            if _peer_uid(stream) in (0, os.geteuid()):
                async with stream:
                    await self._answer(stream)
        except trio.BrokenResourceError, trio.ClosedResourceError, OSError:
            pass  # the client has closed the connection
        except Exception as error:
            _log.error("a control request failed unexpectedly", exc_info=error)
        finally:
            await trio.aclose_forcefully(stream)

    async def _answer(self, stream: trio.SocketStream) -> None:
        request = await _read_request(stream)
        if request.get("protocol") != PROTOCOL_VERSION and request.get("do") not in FOR_ENDING:
            await _say(stream, {"error": OTHER_VERSION, "code": int(Code.VERSION)})
        elif request.get("do") == "status":
            await _say(stream, await self._status())
        elif request.get("do") == "progress":
            await _say(stream, self._progress())
        elif request.get("do") == "sync":
            await self._answer_sync(stream)
        elif request.get("do") == "end":
            await self._answer_end(stream)
        elif (handler := self._others.get(str(request.get("do")), self._otherwise)) is not None:
            await self._answer_slowly(stream, handler, request)
        else:
            await _say(
                stream, {"error": f"unknown request {request.get('do')!r}", "code": int(Code.BAD_REQUEST)}
            )

    async def _answer_end(self, stream: trio.SocketStream) -> None:
        try:
            self._end()
            await _say(stream, {"done": True})
        except CloudVergeError as error:
            await _say(stream, {"error": error.message, "code": int(error.code)})

    async def _answer_slowly(self, stream: trio.SocketStream, handler: Handler, request: Request) -> None:
        """Say from time to time that the mount is working, so that the client does not give up."""

        async def show_life(progress: Progress) -> None:
            with contextlib.suppress(trio.BrokenResourceError):
                async for _ in Rounds(LIFE_EVERY_S):
                    await _say(stream, {"progress": asdict(progress)} if progress.work else {})

        async with trio.open_nursery() as nursery:
            try:
                with watching_caller(lambda: _has_hung_up(stream)), watching_progress() as progress:
                    nursery.start_soon(show_life, progress)
                    outcome = await handler(request)
            except CloudVergeError as error:
                outcome = {"error": error.message, "code": int(error.code)}
            nursery.cancel_scope.cancel()
        await _say(stream, outcome)

    async def _answer_sync(self, stream: trio.SocketStream) -> None:
        outcome: Answer = {"done": True}
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._show_progress, stream)
            try:
                await self._sync()
            except CloudVergeError as error:
                outcome = {"error": error.message, "code": int(error.code)}
            nursery.cancel_scope.cancel()
        await _say(stream, {**self._progress(), **outcome})

    async def _show_progress(self, stream: trio.SocketStream) -> None:
        with contextlib.suppress(trio.BrokenResourceError):  # the client has closed the connection
            while True:
                await _say(stream, self._progress())
                await trio.sleep(PROGRESS_EVERY_S)


def _has_hung_up(stream: trio.SocketStream) -> bool:
    """A client that has only ended its sending still waits for the answer."""
    poll = select.poll()
    poll.register(stream.socket.fileno(), select.POLLHUP)
    return bool(poll.poll(0))


def _peer_uid(stream: trio.SocketStream) -> int:
    packed = stream.socket.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, struct.calcsize("3i"))
    assert isinstance(packed, bytes)
    _, uid, _ = struct.unpack("3i", packed)
    return int(uid)


async def _read_request(stream: trio.SocketStream) -> dict[str, Any]:
    line = b""
    with trio.fail_after(REQUEST_TIMEOUT_S):
        while not line.endswith(b"\n") and len(line) < REQUEST_BYTES_MAX:
            piece = await stream.receive_some(REQUEST_BYTES_MAX)
            if not piece:
                break
            line += piece
    try:
        request = json.loads(line)
    except ValueError:
        return {}
    return request if isinstance(request, dict) else {}


async def _say(stream: trio.SocketStream, answer: Answer) -> None:
    await stream.send_all(json.dumps(answer).encode() + b"\n")
