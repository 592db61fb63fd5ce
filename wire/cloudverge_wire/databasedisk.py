"""Tells a server whether the disk of PostgreSQL has room (the limits: ``cloudverge_protocol.fulldisk``)."""

import shutil
from pathlib import Path

import structlog

from cloudverge_protocol.errors import Code, NoRoom
from cloudverge_protocol.fulldisk import ADVICE, FULL, MIB, Limits

_log = structlog.get_logger("cloudverge.wire")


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
            return shutil.disk_usage(self._folder).free >= needed_bytes
        except OSError as error:  # a wrong setting must not stop all saving
            if not self._has_warned:
                self._has_warned = True
                _log.error("the free space of the database's disk is not known", why=str(error))
            return True
