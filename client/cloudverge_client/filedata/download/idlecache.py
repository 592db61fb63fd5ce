"""Shrinks the disk cache of an idle mount whose servers store the same bytes on the same disk.

A lower limit would not do: if a Write is never committed, only the cache has its bytes.
"""

from collections.abc import Callable
from typing import Final

import trio

from cloudverge_client.filedata.download.diskcache import DiskCache

KEPT_BYTES: Final = 32 << 20
ROUND_S: Final = 2.0
BUSY_BYTES: Final = 8 << 20  # written in one round; a program may be about to read them


async def shrink_when_idle(
    disk: DiskCache, is_wanted: Callable[[], bool], is_redundant: Callable[[], bool]
) -> None:
    """Runs until cancelled. ``is_redundant``: whether the servers can supply all cached bytes now."""
    await disk.scanned()
    while await disk.changed.until(lambda: disk.held_bytes > KEPT_BYTES and is_wanted()):
        written = disk.written_bytes
        await trio.sleep(ROUND_S)
        if disk.written_bytes < written + BUSY_BYTES:
            await disk.shrink(KEPT_BYTES, lambda: is_wanted() and is_redundant())
