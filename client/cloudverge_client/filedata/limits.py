"""The limits of all buffers and caches of file contents."""

from dataclasses import dataclass
from typing import Final

MIB: Final = 1024 * 1024


@dataclass(frozen=True)
class Budgets:
    """The default limits. ``dirty_bytes`` and ``cache_bytes`` limit memory; the other sizes limit the disk."""

    dirty_bytes: int = 48 * MIB
    # Enough for all read-ahead (WINDOW_SUM) beside the bytes that streams have passed (PASSED_BYTES).
    cache_bytes: int = 28 * MIB
    disk_cache_bytes: int = 2048 * MIB
    # Bounded because each MiB in the spill file needs a record in memory; ``upload/spillroom`` has further limits.
    spill_bytes: int = 256 * 1024 * MIB
    dirty_files: int = 100_000


@dataclass(frozen=True)
class Limits:
    """The limits that the user has chosen, in bytes or bytes per second. 0 means the default, or an unlimited rate."""

    cache: int = 0
    unsent: int = 0
    upload: int = 0
    download: int = 0
