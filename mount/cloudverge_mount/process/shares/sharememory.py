"""Divides the memory for file contents among the open shares. The user's own space keeps its full part. Pure."""

from collections.abc import Sequence
from typing import Final

from cloudverge_client.filedata.limits import MIB, Budgets

ALL_BYTES: Final = 64 * MIB  # dirty bytes of all shares in use; the same for cached ones
DIRTY_BYTES_MIN: Final = 2 * MIB  # for each share, whatever their number
CACHE_BYTES_MIN: Final = MIB // 2


def divided_memory(in_use: Sequence[bool]) -> list[tuple[int, int]]:
    """The dirty and the cached bytes that each share may have. Those in use have equal parts."""
    full = Budgets()
    parts = (ALL_BYTES // (sum(in_use) if each else len(in_use)) for each in in_use)
    return [
        (min(full.dirty_bytes, max(DIRTY_BYTES_MIN, part)), min(full.cache_bytes, max(CACHE_BYTES_MIN, part)))
        for part in parts
    ]
