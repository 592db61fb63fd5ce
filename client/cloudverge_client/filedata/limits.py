"""The limits of all buffers and caches of file contents."""

from dataclasses import dataclass
from typing import Final

MIB: Final = 1024 * 1024


@dataclass(frozen=True)
class Budgets:
    """``dirty_bytes`` and ``cache_bytes`` limit memory. ``disk_cache_bytes`` and ``spill_bytes`` limit the disk."""

    dirty_bytes: int = 48 * MIB
    cache_bytes: int = 32 * MIB
    disk_cache_bytes: int = 2048 * MIB
    spill_bytes: int = 256 * 1024 * MIB  # each MiB has a record in memory; see also ``upload/spillroom``
    dirty_files: int = 100_000


@dataclass(frozen=True)
class Limits:
    """What the user has chosen, in bytes, and for the rates in bytes a second. 0: the default; for a rate, no limit."""

    cache: int = 0
    unsent: int = 0
    upload: int = 0
    download: int = 0
