"""Tells whether the kernel gives a socket the buffers that a stream needs.

Setting the size of a buffer switches off the kernel's own tuning. Many kernels then cut the size to 212,992 bytes,
which allows about 20 MB/s at a round trip of 20 ms. Their tuning has far higher limits, but begins small.
"""

from pathlib import Path
from typing import Final, Literal

STREAM_BUFFER_BYTES: Final = 4 * 1024 * 1024
# A connection that is already open keeps the limit of its first window, about 64 KiB, when its receive buffer is set.
# That allows only 4 MB/s at 20 ms. So TCP_WINDOW_CLAMP must be set, too. The kernel doubles the size of a buffer.
STREAM_WINDOW_BYTES: Final = 2 * STREAM_BUFFER_BYTES
SETTINGS: Final = Path("/proc/sys/net/core")


def allows_stream_buffer(limit: Literal["rmem_max", "wmem_max"]) -> bool:
    """Whether this limit is at least ``STREAM_BUFFER_BYTES``. False if a container does not show it."""
    try:
        return int((SETTINGS / limit).read_bytes()) >= STREAM_BUFFER_BYTES
    except OSError, ValueError:
        return False
