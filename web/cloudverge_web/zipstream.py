"""Sends files and folders as one zip file, while it is being made. Nothing is compressed.

A zip file ends with a list of its entries. This list is in a temporary file, and folders are walked one at a time. So
the memory does not depend on the number of files. The standard library keeps all entries in memory.

The format is zip64, with the checksum of each file after its contents (APPNOTE.TXT, sections 4.3 and 4.5).
"""

import os
import stat
import struct
import tempfile
import time
from collections.abc import Iterable, Iterator
from typing import IO, Final
from zlib import crc32

import trio
from starlette.responses import Response
from starlette.types import Receive, Scope, Send

from cloudverge_client.api.files import Files
from cloudverge_client.pacing import Pace
from cloudverge_client.words.utf8names import for_zip
from cloudverge_protocol.errors import Code, Refused
from cloudverge_protocol.ids import NAME_MAX
from cloudverge_protocol.inodes import Inode
from cloudverge_web.download import READ_BYTES, until_gone
from cloudverge_web.wholefolders import numbers_by_name
from cloudverge_wire.mediatypes import disposition

VERSION: Final = 45  # of the format, with zip64
UNIX: Final = 3
FLAGS: Final = 1 << 3 | 1 << 11  # the checksum comes after the contents; names are UTF-8
IN_EXTRA: Final = 0xFFFFFFFF  # the number is in the zip64 field
PATH_BYTES_MAX: Final = 0xFFFF
FIRST_YEAR: Final = 1980
LAST_YEAR: Final = 2107
IN_MEMORY_BYTES: Final = 1024 * 1024  # of the list
PIECE_BYTES: Final = 64 * 1024  # small files are sent together


class Zip(Response):
    """The answer with some files and folders of one folder. ``has_symlinks``: False leaves them out."""

    def __init__(
        self, files: Files, names: Iterable[bytes], folder: Inode, title: bytes, *, has_symlinks: bool = True
    ) -> None:
        super().__init__(media_type="application/zip")
        self._has_symlinks = has_symlinks
        del self.headers["content-length"]
        self.headers["content-disposition"] = disposition(f"{for_zip(title).decode()}.zip")
        self._files = files  # of the folder that is being sent
        self._due: IO[bytes] = tempfile.SpooledTemporaryFile(PIECE_BYTES)  # noqa: SIM115  closed in __call__
        self._sources: list[tuple[Files, Iterator[bytes], int, bytes]] = []
        self.include(files, names, folder)
        self._list: IO[bytes] = tempfile.SpooledTemporaryFile(IN_MEMORY_BYTES)  # noqa: SIM115  closed in __call__
        self._count, self._sent_bytes = 0, 0
        self._waiting = bytearray()

    def include(
        self, files: Files, names: Iterable[bytes], folder: Inode, below: Iterable[bytes] = ()
    ) -> None:
        """Also send these names of a folder. ``below``: their path in the zip file."""
        path = b"".join(for_zip(each) + b"/" for each in below)
        self._sources.append((files, _spooled(self._due, names), folder.ino, path))

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Send the answer, until the client is gone."""
        await send({"type": "http.response.start", "status": 200, "headers": self.raw_headers})
        with self._list, self._due:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(until_gone, receive, nursery.cancel_scope)
                for files, names, folder, path in self._sources:
                    self._files = files
                    await self._add_all(send, names, folder, path)
                await self._end(send)
                nursery.cancel_scope.cancel()
        await send({"type": "http.response.body", "body": b""})

    async def _put(self, send: Send, data: bytes) -> None:
        self._waiting += data
        self._sent_bytes += len(data)
        if len(self._waiting) >= PIECE_BYTES:
            await self._flush(send)

    async def _flush(self, send: Send) -> None:
        data, self._waiting = bytes(self._waiting), bytearray()
        await send({"type": "http.response.body", "body": data, "more_body": True})

    async def _add_all(self, send: Send, names: Iterator[bytes], folder: int, path: bytes) -> None:
        pace, levels = Pace(), [(folder, len(path), names)]  # each with the length of its path
        while levels:
            await pace.give_way()
            folder, length, names = levels[-1]
            if (name := next(names, None)) is None:
                levels.pop()
            elif entered := await self._add(send, folder, name, path := path[:length] + for_zip(name)):
                path += b"/"
                below = _spooled(self._due, await numbers_by_name(self._files, entered))
                levels.append((entered.ino, len(path), below))

    async def _add(self, send: Send, folder: int, name: bytes, path: bytes) -> Inode | None:
        """Add one entry, and return it if it is a folder. Fifos, sockets and devices are left out.

        A slow client takes hours, and other devices change files meanwhile. So each name is looked up when it is due.
        """
        if len(path) >= PATH_BYTES_MAX:
            raise Refused(Code.NAME_TOO_LONG, f"a path in a zip file has at most {PATH_BYTES_MAX:,} bytes")
        try:
            inode = await self._files.fs.lookup(folder, name)
        except Refused as error:
            if error.code == Code.NOT_FOUND:
                return None
            raise
        if inode.is_dir:
            await self._entry(send, path + b"/", inode)
        elif stat.S_ISLNK(inode.mode) and self._has_symlinks:
            await self._entry(send, path, inode, await self._files.fs.readlink(inode.ino))
        elif inode.is_file:
            async with self._files.opened(inode) as fh:
                await self._entry(send, path, inode, fh=fh)
        return inode if inode.is_dir else None

    async def _entry(self, send: Send, name: bytes, inode: Inode, data: bytes = b"", fh: int = 0) -> None:
        """Add one entry with this data, or with the contents of the open file ``fh``."""
        start, common = self._sent_bytes, struct.pack("<HHHHH", VERSION, FLAGS, 0, *_moment(inode.mtime_ns))
        sizes = struct.pack("<LLLHH", 0, IN_EXTRA, IN_EXTRA, len(name), 20)
        await self._put(send, b"PK\3\4" + common + sizes + name + struct.pack("<HHQQ", 1, 16, 0, 0))
        if fh:
            crc, size = await self._contents(send, inode, fh)
        else:
            crc, size = crc32(data), len(data)
            await self._put(send, data)
        await self._put(send, b"PK\7\10" + struct.pack("<LQQ", crc, size, size))
        sizes = struct.pack(
            "<LLLHHHHHLL", crc, IN_EXTRA, IN_EXTRA, len(name), 28, 0, 0, 0, inode.mode << 16, IN_EXTRA
        )
        extra = struct.pack("<HHQQQ", 1, 24, size, size, start)
        self._list.write(b"PK\1\2" + struct.pack("<BB", VERSION, UNIX) + common + sizes + name + extra)
        self._count += 1

    async def _contents(self, send: Send, inode: Inode, fh: int) -> tuple[int, int]:
        """Send the contents of a file. Returns their checksum and their size. Raises if they change."""
        crc = size = 0
        row, _, contents = await self._files.current(inode.ino)
        while size < row.size and (
            data := b"".join(await self._files.read_unchanged(fh, contents, size, READ_BYTES))
        ):
            crc, size = crc32(data, crc), size + len(data)
            await self._put(send, data)
        return crc, size

    async def _end(self, send: Send) -> None:
        """Send the list of all entries."""
        start, count = self._sent_bytes, self._count
        self._list.seek(0)
        while piece := self._list.read(READ_BYTES):
            await self._put(send, piece)
        end = self._sent_bytes
        numbers = struct.pack("<HHLLQQQQ", VERSION, VERSION, 0, 0, count, count, end - start, start)
        await self._put(send, b"PK\6\6" + struct.pack("<Q", 44) + numbers)
        await self._put(send, b"PK\6\7" + struct.pack("<LQL", 0, end, 1))
        await self._put(
            send, b"PK\5\6" + struct.pack("<HHHHLLH", 0, 0, 0xFFFF, 0xFFFF, IN_EXTRA, IN_EXTRA, 0)
        )
        await self._flush(send)


def _spooled(file: IO[bytes], names: Iterable[bytes]) -> Iterator[bytes]:
    """The names, from the end of this file: a slow client must not keep those of a large folder in memory."""

    def read(at: int, end: int) -> Iterator[bytes]:
        while at < end:
            file.seek(at)
            name = file.read(min(NAME_MAX + 1, end - at)).partition(b"/")[0]
            at += len(name) + 1
            yield name

    start = file.seek(0, os.SEEK_END)
    return read(start, start + file.write(b"/".join(names)))


def _moment(at_ns: int) -> tuple[int, int]:
    """A time and a date as MS-DOS has them, in UTC."""
    year, month, day, hour, minute, second = time.gmtime(max(0, at_ns // 10**9))[:6]
    if year < FIRST_YEAR:
        return 0, 1 << 5 | 1
    return hour << 11 | minute << 5 | second // 2, (min(year, LAST_YEAR) - FIRST_YEAR) << 9 | month << 5 | day
