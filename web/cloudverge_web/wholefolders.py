"""Bounds the memory of requests that hold all names of a folder: there is a limit, and large ones take turns."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Final

import trio

from cloudverge_client.api.files import Files
from cloudverge_client.pacing import paced
from cloudverge_protocol.errors import Code, Refused
from cloudverge_protocol.inodes import Inode
from cloudverge_wire.limits import Turns

ENTRIES_MAX: Final = 500_000
WITHOUT_TURN_MAX: Final = 5000
# The memory is that of the process, and so are these. They keep no state while nobody waits.
_OF_USER: Final = Turns(1, trio.Semaphore)
_OF_ALL: Final = Turns(2, trio.Semaphore)


@asynccontextmanager
async def holding(files: Files, folder: Inode) -> AsyncIterator[None]:
    """The block may list the folder. It must not wait for the client, nor be inside another one. Raises Refused."""
    if folder.entries > ENTRIES_MAX:
        raise Refused(
            Code.TOO_BIG,
            f"this folder has more than {ENTRIES_MAX:,} entries, the limit for apps, sorting and zips: use a mount",
        )
    if folder.entries <= WITHOUT_TURN_MAX:
        yield
    else:
        async with _OF_USER.of(files.payer), _OF_ALL.of(None):
            yield


async def numbers_by_name(files: Files, folder: Inode) -> dict[bytes, int]:
    """The inode numbers of all that is in a folder. Raises Refused."""
    async with holding(files, folder):
        return {name: inode.ino async for name, inode in paced(await files.children(folder))}
