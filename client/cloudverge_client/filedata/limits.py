"""The limits of all buffers and caches of file contents."""

from dataclasses import dataclass
from typing import Final

MIB: Final = 1024 * 1024


@dataclass(frozen=True)
class Budgets:
    """``dirty_bytes`` and ``cache_bytes`` limit memory. ``disk_cache_bytes`` and ``spill_bytes`` limit the disk."""

    dirty_bytes: int = 48 * MIB
    cache_bytes: int = 48 * MIB
    disk_cache_bytes: int = 2048 * MIB
    spill_bytes: int = 8192 * MIB
    dirty_files: int = 100_000
