"""Sends the contents of a file: whole, or one range, with validators for caches.

Files of users come from the same origin as the page. So no browser may run scripts in them: types that could are sent
as downloads, and every answer forbids scripts by its content security policy.
"""

from collections.abc import Mapping, Sequence
from contextlib import AsyncExitStack
from email.utils import formatdate
from typing import Final

import structlog
import trio
from starlette.responses import Response
from starlette.types import Receive, Scope, Send

from cloudverge_client.api.files import Files
from cloudverge_client.words.utf8names import for_apps
from cloudverge_protocol.checksum import Buffer
from cloudverge_protocol.errors import CloudVergeError, Code, Refused
from cloudverge_protocol.inodes import Inode
from cloudverge_protocol.jsontext import readable
from cloudverge_web.locks import Locked
from cloudverge_wire import httpranges
from cloudverge_wire.httperrors import status_of
from cloudverge_wire.mediatypes import disposition, headers_for, is_shown, type_of

READ_BYTES: Final = 1024 * 1024
TRIES: Final = 10
APP_TIME_MAX_S: Final = 2**32 - 2

_log = structlog.get_logger()


def is_listed(tag: str, header: str) -> bool:
    """Whether If-Match or If-None-Match names this tag. Proxies that compress make tags weak."""
    return httpranges.is_listed(f'"{tag}"', header, weak=True, unquoted=True)


def modified_s(inode: Inode, *, is_for_apps: bool) -> int:
    """The time of the last change. Nextcloud's apps skip files that are not from 1970 to 2106."""
    seconds = inode.mtime_ns // 10**9
    return max(1, min(seconds, APP_TIME_MAX_S)) if is_for_apps else seconds


def refusal(error: CloudVergeError) -> Response:
    """An error as text, for programs."""
    return Response(readable(error.message), status_for(error), media_type="text/plain")


def status_for(error: CloudVergeError) -> int:
    """The HTTP status of an error. STALE means that a condition of the request has failed."""
    if isinstance(error, Locked):
        return 423
    return 412 if error.code == Code.STALE else status_of(error.code)


class Download(Response):
    """The answer with a file's contents. ``name``: the name for downloads; ``is_attachment``: never show it."""

    def __init__(
        self,
        files: Files,
        inode: Inode,
        name: bytes,
        headers: Mapping[str, str],
        *,
        is_attachment: bool = False,
        is_for_apps: bool = False,
    ) -> None:
        kind = type_of(name)
        self._files, self._inode, self._start, self._end = files, inode, 0, inode.size
        is_inline = is_shown(kind) and not is_attachment
        answer = {
            **headers_for(kind),
            "content-disposition": disposition(for_apps(name).decode(), is_inline=is_inline),
            "accept-ranges": "bytes",
            "cache-control": "private, no-cache",
        }
        super().__init__(headers=answer)
        self._asked, self._is_for_apps, self._contents = headers, is_for_apps, ""

    def _select(self, asked: Mapping[str, str], answer: dict[str, str]) -> int:
        """Choose the range to send; returns the status."""
        size = self._inode.size
        # A date proves nothing if a program has set it.
        is_true_date = self._inode.mtime_ns // 10**9 == self._inode.ctime_ns // 10**9
        date = answer["last-modified"] if is_true_date else ""
        part = httpranges.part_of(asked, size, answer["etag"], for_apps=True, date=date)
        self._start, self._end = part.start, part.end
        if part.status in (206, 416):
            sent = f"{part.start}-{part.end - 1}" if part.status == 206 else "*"
            answer["content-range"] = f"bytes {sent}/{size}"
        return part.status

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Send the answer, until the client is gone. If the file changes, the connection ends too early."""
        async with AsyncExitStack() as stack:
            try:
                fh = await stack.enter_async_context(self._files.opened(self._inode))
                first = await self._begin(fh, 0 if scope["method"] == "HEAD" else READ_BYTES)
            except CloudVergeError as error:
                return await refusal(error)(scope, receive, send)
            await send(
                {"type": "http.response.start", "status": self.status_code, "headers": self.raw_headers}
            )
            is_whole = False
            async with trio.open_nursery() as nursery:
                nursery.start_soon(until_gone, receive, nursery.cancel_scope)
                is_whole = await self._send(send, fh, first)
                nursery.cancel_scope.cancel()
        if is_whole:
            await send({"type": "http.response.body", "body": b""})

    async def _begin(self, fh: int, most: int) -> Sequence[Buffer]:
        """Set the headers, and read the first bytes. Until they are sent, a change only means another try."""
        files = self._files
        for _ in range(TRIES):
            self._inode, tag, self._contents = await files.current(self._inode.ino)
            at_s = modified_s(self._inode, is_for_apps=self._is_for_apps)
            answer = {"etag": f'"{tag}"', "last-modified": formatdate(at_s, usegmt=True)}
            self.status_code = self._select(self._asked, answer)
            length = self._end - self._start
            try:
                first = await files.read_unchanged(fh, self._contents, self._start, min(most, length))
            except Refused as error:
                if error.code != Code.STALE:
                    raise
            else:
                self.headers.update(answer | {"content-length": str(length)})
                return first
        raise Refused(Code.BUSY, "another device keeps changing this file: try again later")

    async def _send(self, send: Send, fh: int, pieces: Sequence[Buffer]) -> bool:
        at = self._start
        while pieces:
            for piece in pieces:
                await send({"type": "http.response.body", "body": piece, "more_body": True})
                at += len(piece)
            if at == self._end:
                break
            try:
                pieces = await self._files.read_unchanged(
                    fh, self._contents, at, min(READ_BYTES, self._end - at)
                )
            except Refused as error:
                _log.info("a download was ended", reason=error.message)
                return False
        return True


async def until_gone(receive: Receive, scope: trio.CancelScope) -> None:
    """Cancel ``scope`` when the client has closed the connection."""
    while (await receive())["type"] != "http.disconnect":
        pass
    scope.cancel()
