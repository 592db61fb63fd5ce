"""What previews and thumbnails need of ``Files``. The file of a link offers the same, without an open space."""

from contextlib import AbstractAsyncContextManager
from typing import Protocol

from cloudverge_protocol.inodes import Inode


class _Reader(Protocol):
    async def read(self, fh: int, offset: int, size: int, /) -> bytes: ...


class _Session(Protocol):
    @property
    def space(self) -> int: ...


class Readable(Protocol):
    """Files that can be read. ``payer``: whose turns the expensive work takes."""

    payer: str

    @property
    def session(self) -> _Session:
        """Names the space, in which the numbers of inodes are unique."""

    @property
    def fs(self) -> _Reader:
        """Reads from a handle."""

    def opened(self, inode: Inode) -> AbstractAsyncContextManager[int]:
        """A handle to read a file."""
