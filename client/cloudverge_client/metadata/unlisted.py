"""The deleted files that this mount hides from its folder ``.Trash-UID``, although the space's trash still has them."""

from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path
from typing import Final

from cloudverge_protocol.messages import Deleted

UNLISTED: Final = "unlisted-trash"  # the file in the cache folder, with a line for each entry


def _key(entry: Deleted) -> bytes:
    """The line that identifies a trash entry.

    ``item`` tells hard links apart. The file's creation time is needed because inode numbers can repeat after the
    restore of a backup.
    """
    return b"%d-%d-%d" % (entry.inode.ino, entry.item, entry.inode.btime_ns)


class Unlisted:
    """The hidden entries, stored in ``file``.

    Errors of that file are ignored: deleting must work on a full disk, and a lost line only shows an entry again.
    """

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
        """Forget hidden entries that are not among ``entries``, the present trash.

        If one returns, it is listed again.
        """
        if self._keys and (kept := self._keys.intersection(map(_key, entries))) != self._keys:
            self._keys = kept
            self._write("wb", kept)

    def _write(self, mode: str, keys: Iterable[bytes]) -> None:
        if self._file:
            with suppress(OSError), self._file.open(mode) as file:
                # The newline comes first, so that a line that a full disk has cut short does not spoil the next one.
                file.writelines(b"\n" + key for key in keys)
