"""The file system of a share without a session. It answers what is asked about every mountpoint.

All other calls wait until the share is open, and fail if it cannot be opened. So it never looks empty.
"""

import stat
import time
from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from typing import Final

from cloudverge_client.operations.filesystem import Caller, FileSystem, Statfs
from cloudverge_client.pins.filestates import STATE
from cloudverge_protocol.errors import Code, Refused
from cloudverge_protocol.ids import ROOT_INODE
from cloudverge_protocol.inodes import Inode

BLOCK_BYTES: Final = 4096
# Desktops look for these names in each new mount, which would open all shares at every login.
PROBED: Final = (b".Trash", b".xdg-volume-info", b"autorun.inf")


class IdleFiles:
    """``opened`` opens the share if necessary, and returns its file system. The kernel knows only the root so far."""

    def __init__(self, opened: Callable[[], Awaitable[FileSystem]], uid: int, gid: int) -> None:
        self._opened = opened
        self._probed = {*PROBED, b".Trash-%d" % uid}
        now_ns = time.time_ns()
        self._root = Inode(ROOT_INODE, stat.S_IFDIR | 0o755, uid, gid, 1, 0, now_ns, now_ns, now_ns, now_ns)

    def __getattr__(self, name: str) -> Callable[..., Awaitable[object]]:
        return partial(self._pass_on, name)

    async def _pass_on(self, name: str, *arguments: object) -> object:
        return await getattr(await self._opened(), name)(*arguments)

    async def lookup(self, parent: int, name: bytes) -> Inode:
        """A probe gets EAGAIN, because the name may exist."""
        if name in self._probed:
            raise Refused(Code.LOCKED, "the share is not open yet")
        return await (await self._opened()).lookup(parent, name)

    async def getattr(self, ino: int) -> Inode:
        """A stand-in for the root."""
        return self._root

    async def access(self, ino: int, mode: int, ctx: Caller) -> bool:
        """The calls that follow are checked."""
        return True

    async def statfs(self) -> Statfs:
        """No blocks, so that df leaves it out."""
        return Statfs(BLOCK_BYTES, 0, 0, 0, 0)

    async def getxattr(self, ino: int, name: bytes) -> bytes:
        """The kernel, ls and file managers ask every folder for some attributes."""
        if name == STATE or not name.startswith(b"user."):
            raise Refused(Code.NO_ATTR, "no such attribute")
        return await (await self._opened()).getxattr(ino, name)

    async def listxattr(self, ino: int) -> Sequence[bytes]:
        """See ``getxattr``."""
        return ()

    async def forget(self, pairs: Sequence[tuple[int, int]]) -> None:
        """Nothing is known."""
