"""The list of conflicts between this device and others that ``cv conflicts`` shows: a file of JSON lines.

It stays until the user deletes it by ``cv conflicts --done``. The mount only appends to it.
"""

from contextlib import suppress
from pathlib import Path
from typing import Final

import msgspec
import structlog

from cloudverge_protocol import jsontext

SHOWN_MAX: Final = 1000  # in the status, which refers to cv conflicts for the others
FILE_BYTES_MAX: Final = 16 * 1024 * 1024
UNMOVED: Final = "not moved here, because another device has moved or deleted it"

_log = structlog.get_logger()


class Conflict(msgspec.Struct, frozen=True):
    """``path`` in the space, and what has become of this device's change. ``yours``: the path of its version, or "".

    ``missing_bytes``: so many bytes of that version could not be read. ``is_unmoved``: a move to ``path`` was not done.
    """

    at: float
    path: str
    yours: str = ""
    missing_bytes: int = 0
    is_unmoved: bool = False

    def damage(self) -> str:
        """What is wrong with this device's version, to follow its name."""
        lacking = f"; {self.missing_bytes} of its bytes could not be read and may be wrong: see cv history"
        return lacking if self.missing_bytes else ""

    def in_words(self) -> str:
        """One line for the user."""
        if self.yours:
            return f'{self.path}: your version is "{self.yours.rpartition("/")[2]}"{self.damage()}'
        if self.is_unmoved:
            return f"{self.path}: {UNMOVED}"
        return f"{self.path} is still there, because another device has changed it"


class ConflictList:
    """The list of the mount with this cache folder."""

    def __init__(self, cache_dir: Path) -> None:
        self._path = cache_dir / "conflicts.jsonl"

    def add(self, conflicts: list[Conflict]) -> None:
        """Append these, and log them. A full disk is no reason to stop."""
        for conflict in conflicts:
            _log.warning("a conflict with another device", path=conflict.path, yours=conflict.yours)
        if not conflicts:
            return
        try:
            with self._path.open("ab") as file:
                if file.tell() < FILE_BYTES_MAX:
                    file.write(b"".join(jsontext.encode(each) + b"\n" for each in conflicts))
        except OSError as error:
            _log.error("the list of conflicts cannot be written", path=str(self._path), error=str(error))

    def is_full(self) -> bool:
        """Whether further conflicts are only logged."""
        with suppress(OSError):
            return self._path.stat().st_size >= FILE_BYTES_MAX
        return False

    def read(self, newest: int = 0) -> list[Conflict]:
        """All conflicts, or only so many of the newest ones; oldest first."""
        try:
            lines = self._path.read_bytes().splitlines()[-newest:]
        except OSError:
            return []
        found = []
        for line in lines:
            with suppress(ValueError, msgspec.DecodeError):  # a full disk has cut it off
                found.append(jsontext.decode(line, Conflict))
        return found

    def clear(self) -> None:
        """The user has seen them."""
        self._path.unlink(missing_ok=True)
