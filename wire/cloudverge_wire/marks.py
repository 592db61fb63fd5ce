"""What a server remembers of its database, so that an older copy of the database is recognized.

A copy of PostgreSQL's files has the ids and keys of the original. Only a record outside the database can show that it
lacks changes. The metaserver writes database marks into the database, and servers keep the newest one on their own
disks (docs/decisions/0019-own-database.md).

For example, an operator puts back Monday's copy of the database's disk. A chunkserver has a database mark of Tuesday,
which that database lacks. This reveals the rollback.
"""

import re
import threading
from dataclasses import dataclass
from pathlib import Path
from typing import Final

import msgspec
import structlog

from cloudverge_host.files import write_atomically

_log = structlog.get_logger("cloudverge.wire")

HISTORIES_MAX: Final = 100
_TEXT: Final = re.compile(r"(\w{1,64})\.(\w{1,64})\.([0-9]{1,18})", re.ASCII)


@dataclass(frozen=True)
class Mark:
    """A database mark. ``history`` is the id of the database history.

    ``run`` is new with each start of a metaserver. So an older copy of the database cannot produce a lost database mark
    again by counting up to its ``number``.
    """

    history: str
    run: str
    number: int

    def __str__(self) -> str:
        return f"{self.history}.{self.run}.{self.number}"

    @classmethod
    def parse(cls, text: str) -> Mark | None:
        """The reverse of ``str``; None for any other text."""
        found = _TEXT.fullmatch(text)
        return cls(found[1], found[2], int(found[3])) if found else None


@dataclass(frozen=True)
class Seen:
    """The newest database mark that a server has seen, and the database histories that had ended before it."""

    mark: Mark | None = None
    ended: tuple[str, ...] = ()

    def after(self, mark: Mark) -> Seen:
        """A copy with a newer database mark.

        If that is of another database history, the present one counts as ended.
        """
        if self.mark is None or self.mark.history == mark.history:
            return Seen(mark, self.ended)
        return Seen(mark, (*self.ended, self.mark.history)[-HISTORIES_MAX:])


class MarkFile:
    """Keeps ``seen`` in a file. A file that is missing or out of date causes no false alarm."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self._saving = threading.Lock()
        try:
            self.seen = msgspec.json.decode(path.read_bytes(), type=Seen)
        except FileNotFoundError, msgspec.DecodeError:
            self.seen = Seen()
        self._saved = self.seen

    def note(self, mark: Mark) -> None:
        """Remember a newer database mark, for the next ``save``."""
        self.seen = self.seen.after(mark)

    @property
    def is_saved(self) -> bool:
        """Whether ``save`` has nothing to do."""
        return self.seen == self._saved

    def save(self) -> None:
        """Write the file if there is news. Waits for the disk; any thread may call it."""
        with self._saving:
            seen = self.seen
            if seen == self._saved:
                return
            try:
                write_atomically(self._path, msgspec.json.encode(seen))
                self._saved = seen
            except OSError as error:  # a server with a full disk must go on, so that files can be deleted
                _log.warning(
                    "the mark of the database is not saved", path=str(self._path), why=error.strerror
                )
