"""How much of PostgreSQL's disk stays free, so that deletions can always commit.

PostgreSQL stops when it cannot write its WAL, and the WAL may grow to ``max_wal_size`` at any time. So all limits follow
that setting. As the disk fills, file contents are refused first, and then all other growth.
"""

import os
from dataclasses import dataclass
from pathlib import Path
from typing import Final

import structlog

from cloudverge_protocol.errors import Code, NoRoom
from cloudverge_protocol.fulldisk import ADVICE, FULL

MIB: Final = 1 << 20
_OVERSHOOT_BYTES: Final = 32 * MIB  # max_wal_size is a soft limit: two more segments

_log = structlog.get_logger("cloudverge.wire")


@dataclass(frozen=True, slots=True)
class Limits:
    """The free bytes that each kind of change needs. Pure."""

    wal_bytes: int

    @property
    def before_deletion(self) -> int:
        """For changes that a mount must commit before a deletion."""
        return self.wal_bytes + _OVERSHOOT_BYTES

    @property
    def growth(self) -> int:
        """For names, attributes, snapshots, accounts and backups."""
        return self.before_deletion + self.wal_bytes

    @property
    def contents(self) -> int:
        """For the chunks of a chunkserver on the same disk."""
        return self.growth + 2 * self.wal_bytes


def free_bytes(path: Path) -> int:
    """The space that users other than root may take, such as that of PostgreSQL. Raises OSError."""
    found = os.statvfs(path)
    return found.f_bavail * found.f_frsize


class DatabaseDisk:
    """``folder``: any folder on that disk. None: it is not on this machine, and nothing is refused."""

    def __init__(self, folder: Path | None = None, wal_mb: int = 0) -> None:
        self._folder, self._limits = folder, Limits(wal_mb * MIB)
        self._has_warned = False

    def allows_growth(self) -> bool:
        """Whether every change may be committed."""
        return self._has(self._limits.growth)

    def allows_growth_before_deletion(self) -> bool:
        """Whether changes may be committed for which a deletion waits."""
        return self._has(self._limits.before_deletion)

    def refusal(self, what: str) -> NoRoom:
        """The error for a request that would add ``what``."""
        return NoRoom(Code.NO_SPACE, f"{FULL}, so it takes no new {what}: {ADVICE}")

    def _has(self, needed_bytes: int) -> bool:
        if self._folder is None:
            return True
        try:
            return free_bytes(self._folder) >= needed_bytes
        except OSError as error:  # a wrong setting must not stop all saving
            if not self._has_warned:
                self._has_warned = True
                _log.error("the free space of the database's disk is not known", why=str(error))
            return True
