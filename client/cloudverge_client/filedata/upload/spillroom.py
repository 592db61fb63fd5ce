"""Decides how large the spill file may become. Pure.

A large copy must not take the space that the user needs to save a document. So the last part of the spill's limit, and
of the memory for dirty bytes, is reserved for small files.

Example: a copy of film.mkv has filled the spill, and its last 40 MiB are only in memory. An unmount would lose them,
so its close spills them as an *overdraft*. That is only a copy for the next mount, and changes nothing for other
writers: it does not count against the limit, and its bytes also stay in memory. So the next large copy still waits for
uploads, and a document still fits into the reserve. The overdraft ends when its bytes are uploaded, or fit the limit.
After a restart, its bytes are not in memory, but they still do not count against the limit. While the servers are
away, all accepted bytes that do not fit become overdraft, also those of open files.
"""

import enum
from typing import Final

from cloudverge_client.filedata.limits import MIB

SMALL_FILE_BYTES: Final = 16 * MIB
RESERVED_BYTES: Final = 256 * MIB
RESERVED_MEMORY_BYTES: Final = 4 * MIB
LEFT_FREE_BYTES: Final = 2048 * MIB  # the spill leaves this much of the disk free for other programs
# Much more than the memory for dirty bytes, because overwritten bytes stay until their file is uploaded.
OVERDRAFT_BYTES: Final = 256 * MIB


class Claim(enum.Enum):
    """The kind of bytes that need space. Small files may fill the spill further than large ones."""

    LARGE = enum.auto()
    SMALL = enum.auto()


def claim_of(end: int) -> Claim:
    """The claim of a file whose bytes reach this offset."""
    return Claim.SMALL if end < SMALL_FILE_BYTES else Claim.LARGE


def allowed(claim: Claim, limit_bytes: int, disk_bytes: float) -> float:
    """The size up to which the spill file takes bytes of this claim.

    ``disk_bytes`` is the size at which the spill file would fill the disk. On a small disk or with a small limit, a
    fraction is reserved instead of the fixed amounts. Otherwise no file could be saved.
    """
    limit = min(limit_bytes, disk_bytes - min(LEFT_FREE_BYTES, disk_bytes / 2))
    return limit if claim is Claim.SMALL else limit - min(RESERVED_BYTES, limit / 4)


def reserved_memory(claim: Claim, limit_bytes: int) -> int:
    """How much of the memory for dirty bytes a file with this claim must leave free."""
    return min(RESERVED_MEMORY_BYTES, limit_bytes // 8) if claim is Claim.LARGE else 0
