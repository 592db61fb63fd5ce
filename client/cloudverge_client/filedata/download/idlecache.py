"""Shrinks the disk cache of an idle mount whose servers store the same bytes on the same disk.

The cache cannot simply have a lower limit. It must keep uploaded bytes until the ``write`` operation that names them is
committed, because they are copied from the cache to the recovery folder if the commit never happens.
"""

from collections.abc import Callable
from typing import Final

from cloudverge_client.filedata.download.diskcache import DiskCache
from cloudverge_client.waiting import RetryPolicy

KEPT_BYTES: Final = 32 << 20
LOOKS: Final = RetryPolicy(2.0, 60.0)
BUSY_BYTES_PER_S: Final = 256 << 10  # a cache that writes or reads more than this is not idle


async def shrink_when_idle(
    disk: DiskCache, is_wanted: Callable[[], bool], is_redundant: Callable[[], bool]
) -> None:
    """Shrink the cache whenever it is idle and ``is_wanted``, until cancelled.

    ``is_redundant`` tells whether all cached bytes are committed, and stored by servers on this disk.
    """
    await disk.scanned()
    while await disk.changed.until(lambda: disk.held_bytes > KEPT_BYTES and is_wanted()):
        failures = 0
        while disk.held_bytes > KEPT_BYTES and is_wanted():
            used = disk.used_bytes
            await LOOKS.pause(failures + 1)
            if disk.used_bytes < used + BUSY_BYTES_PER_S * LOOKS.pause_s(failures + 1):
                await disk.shrink(KEPT_BYTES, lambda: is_wanted() and is_redundant())
                failures += 1
