"""Reads a part of a local file. A thread waits for the disk, unless the kernel has the bytes in memory."""

import errno
import os

import trio

from cloudverge_host import cachedreads
from cloudverge_protocol.bufferpool import buffer_of
from cloudverge_protocol.checksum import Buffer


class FileReads:
    """A reader for the files of one file system. It remembers whether that file system can read without blocking."""

    def __init__(self) -> None:
        self._can_tell = True  # whether the file system supports RWF_NOWAIT

    async def read(self, fd: int, position: int, length: int) -> memoryview:
        """The bytes at ``position``, and fewer at the end of the file. Raises OSError."""
        data = self._read_at_hand(fd, position, length)
        if data is not None:
            return memoryview(data)
        # Allocate here: the thread would use another malloc arena, which keeps freed memory for itself.
        buffer = buffer_of(length)
        return buffer[: await trio.to_thread.run_sync(os.preadv, fd, [buffer], position)]

    def _read_at_hand(self, fd: int, position: int, length: int) -> Buffer | None:
        """The bytes if the kernel has them in memory; None if reading them would wait for the disk.

        Some file systems, such as tmpfs, cannot tell whether a read would wait. There, the bytes are read at once.
        """
        if self._can_tell:
            data = buffer_of(length)
            try:
                count = cachedreads.read_into(fd, data, position)
                return data if count == length else None
            except BlockingIOError:
                return None
            except OSError as error:
                if error.errno != errno.EOPNOTSUPP:
                    raise
                self._can_tell = False
        return os.pread(fd, length, position)
