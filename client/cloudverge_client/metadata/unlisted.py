"""The entries that the trash of the space still has, but that ``.Trash-UID`` no longer lists on this device."""

from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path
from typing import Final

from cloudverge_protocol.messages import Deleted

UNLISTED: Final = "unlisted-trash"  # the file in the cache folder, with a line for each entry


def _key(entry: Deleted) -> bytes:
    """The item tells hard links apart. The birth is needed because numbers repeat after the restore of a backup."""
    return b"%d-%d-%d" % (entry.inode.ino, entry.item, entry.inode.btime_ns)


class Unlisted:
    """Errors of the ``file`` are ignored: deleting must work on a full disk, and a lost line does no harm."""

    def __init__(self, file: Path | None = None) -> None:
        self._file, self._keys = file, set[bytes]()
        with suppress(OSError):
            self._keys.update(file.read_bytes().split() if file else ())

    def __contains__(self, entry: Deleted) -> bool:
        return bool(self._keys) and _key(entry) in self._keys

    def add(self, entry: Deleted) -> None:
        """Stop listing this entry."""
        self._keys.add(_key(entry))
        self._write("ab", [_key(entry)])

    def keep_only(self, entries: Iterable[Deleted]) -> None:
        """The trash has these entries now. One that has left it can return, and must be listed then."""
        if self._keys and (kept := self._keys.intersection(map(_key, entries))) != self._keys:
            self._keys = kept
            self._write("wb", kept)

    def _write(self, mode: str, keys: Iterable[bytes]) -> None:
        if self._file:
            with suppress(OSError), self._file.open(mode) as file:
                file.writelines(
                    b"\n" + key for key in keys
                )  # a line that was cut must not spoil the next one
