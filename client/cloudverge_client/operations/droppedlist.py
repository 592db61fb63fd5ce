"""The list of deleted files whose last save was dropped (see ``deletedsaves``): a file of JSON lines.

``cv status`` and ``cv restore`` report its entries, until the user deletes the file.
"""

from collections.abc import Collection, Mapping, Sequence
from contextlib import suppress
from pathlib import Path, PurePosixPath
from typing import Final

import msgspec
import structlog

from cloudverge_host.files import write_atomically
from cloudverge_protocol import jsontext

KEPT_MAX: Final = 100_000  # older entries are only in the log
NAMED_MAX: Final = 10  # files that the status names

_log = structlog.get_logger()


class Dropped(msgspec.Struct, frozen=True):
    """A deleted file, and when and why its last save was dropped."""

    ino: int
    path: str
    at_ns: int
    reason: str

    def places(self) -> list[int | str]:
        """All by which a restore can reach this file: its inode, its path, and the paths of its folders."""
        return [self.ino, self.path, *map(str, PurePosixPath(self.path).parents)]

    def is_lacking_in(self, inodes: Collection[int], since: Mapping[str, int]) -> bool:
        """Whether a restore of these inodes lacks this save.

        ``since`` has their paths, each with the time at which the file was saved, or the folder was created. What is
        newer than the dropped save only has the same path.
        """
        paths = (place for place in self.places() if isinstance(place, str))
        return self.ino in inodes or any(path in since and since[path] <= self.at_ns for path in paths)


class DroppedList:
    """The list of the mount that uses this cache folder."""

    def __init__(self, folder: Path) -> None:
        self._path = folder / "dropped-saves.jsonl"
        self._unwritten: list[Dropped] = []

    def add(self, dropped: Sequence[Dropped]) -> None:
        """Add these entries durably. If the disk is full, they stay in memory until ``problems`` can write them."""
        for each in dropped:
            _log.warning("the last save of a deleted file is dropped", path=each.path, reason=each.reason)
        self._unwritten = [*self._unwritten, *dropped][-KEPT_MAX:]
        if self._unwritten:
            with suppress(OSError):
                lines = (jsontext.encode(each) + b"\n" for each in self.read()[-KEPT_MAX:])
                write_atomically(self._path, b"".join(lines))
                self._unwritten = []

    def read(self) -> list[Dropped]:
        """All entries, the oldest first."""
        found = []
        with suppress(OSError):
            for line in self._path.read_bytes().splitlines():
                with suppress(ValueError, msgspec.DecodeError):  # the user has edited the file
                    found.append(jsontext.decode(line, Dropped))
        return found + self._unwritten

    def problems(self) -> list[str]:
        """The lines for ``cv status``."""
        self.add(())
        dropped = self.read()
        advice = f"To end this message, delete {self._path}"
        texts = [
            f"the last save of the deleted file {each.path} was dropped, because {each.reason}: "
            f"a restore gives at most an older one. {advice}"
            for each in dropped[-NAMED_MAX:]
        ]
        if len(dropped) > NAMED_MAX:
            texts.append(f"the last saves of more deleted files were dropped: {self._path} lists them")
        return texts
