"""Decides how large the spill may become. Pure.

A large copy must not take the room that the user needs to save a document. So the end of the spill, and of the memory
for dirty bytes, is reserved for small files.
"""

import enum
from typing import Final

from cloudverge_client.filedata.limits import MIB

SMALL_FILE_BYTES: Final = 16 * MIB
RESERVED_BYTES: Final = 256 * MIB
RESERVED_MEMORY_BYTES: Final = 4 * MIB
LEFT_FREE_BYTES: Final = 2048 * MIB  # of the disk, for other programs


class Claim(enum.Enum):
    """Whose bytes need room."""

    LARGE = enum.auto()
    SMALL = enum.auto()
    ACCEPTED = enum.auto()  # the servers are away, and ``write`` has returned


def claim_of(end: int) -> Claim:
    """The claim of a file whose bytes reach this offset."""
    return Claim.SMALL if end < SMALL_FILE_BYTES else Claim.LARGE


def allowed(claim: Claim, limit_bytes: int, disk_bytes: float) -> float:
    """The size up to which the spill takes such bytes. ``disk_bytes``: its size if it filled the disk.

    A small disk or limit keeps a share instead of the fixed amounts, or no file could be saved.
    """
    if claim is Claim.ACCEPTED:
        return min(limit_bytes, disk_bytes)
    limit = min(limit_bytes, disk_bytes - min(LEFT_FREE_BYTES, disk_bytes / 2))
    return limit if claim is Claim.SMALL else limit - min(RESERVED_BYTES, limit / 4)


def reserved_memory(claim: Claim, limit_bytes: int) -> int:
    """How much of the memory for dirty bytes such a file must leave free."""
    return min(RESERVED_MEMORY_BYTES, limit_bytes // 8) if claim is Claim.LARGE else 0
