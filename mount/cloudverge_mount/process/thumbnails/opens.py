"""Picks out the opens that may come from a thumbnailer. This runs for every open, so it must cost little."""

import os
from collections.abc import Coroutine
from typing import Any, Final

import structlog
import trio

from cloudverge_client.account.identity import Identity
from cloudverge_client.operations.filesystem import Caller, FileSystem, Layer, Opened
from cloudverge_client.space.openspace import OpenSpace
from cloudverge_mount.process.config import MountConfig
from cloudverge_protocol.errors import Code, Denied
from cloudverge_protocol.moments import PRESENT_END
lazy from cloudverge_mount.process.thumbnails.supply import Supply  # most mounts never need it

SMALL_BYTES: Final = 256 * 1024  # a smaller picture costs little more than its thumbnails
# The beginnings of the names of their threads. Tumbler reads in a pool of GLib, as many other programs do.
THREADS: Final = (b"gdk-pixbuf-thum", b"pool-", b"kioslave", b"kioworker", b"thumbnail.so")

_log = structlog.get_logger()


class ThumbnailerOpens:
    """One for all spaces of a process, so that they share a sign-in. Its tasks run in ``nursery``.

    ``ended``: it is set when the mount's own sign-in has ended.
    """

    def __init__(self, nursery: trio.Nursery, ended: trio.Event) -> None:
        self._nursery, self._ended = nursery, ended
        self._supply: Supply | None = None

    def watch(self, files: FileSystem, space: OpenSpace, config: MountConfig) -> FileSystem:
        """``files``, but thumbnailers get their pictures from the server where that is possible."""
        if config.options.nothumbnails or not isinstance(space.identity, Identity):
            return files
        ledger, uid, root = space.vfs.ledger, os.getuid(), os.fsencode(config.mountpoint)

        async def open_later(ino: int, flags: int, ctx: Caller) -> Opened:
            if await self._replaces(space, root, ino, ctx.pid):
                raise Denied(Code.FORBIDDEN, "the thumbnail has come from the server")
            return await files.open(ino, flags, ctx)

        def open_file(ino: int, flags: int, ctx: Caller) -> Coroutine[Any, Any, Opened]:
            if ctx.uid == uid and ino < PRESENT_END and not flags & (os.O_ACCMODE | os.O_TRUNC):
                node = ledger.rows.node(ino)
                if node and node.row and node.row.size > SMALL_BYTES and _may_make_thumbnails(ctx.pid):
                    return open_later(ino, flags, ctx)
            return files.open(ino, flags, ctx)

        layer = Layer(files)
        layer.open = open_file
        return layer

    async def _replaces(self, space: OpenSpace, root: bytes, ino: int, thread: int) -> bool:
        """No fault here may keep a file from a program. The import can fail after an upgrade."""
        try:
            if self._supply is None:
                self._supply = Supply(self._nursery, self._ended)
            return await self._supply.replaces(space, root, ino, thread)
        except Exception as error:
            _log.error("a thumbnail has failed", exc_info=error)
            return False


def _may_make_thumbnails(thread: int) -> bool:
    try:
        with open(f"/proc/{thread}/comm", "rb", buffering=0) as file:
            return file.read(16).startswith(THREADS)
    except OSError:
        return False
