"""Finds the programs that make a file of a read-only vault unreadable.

For example, ``less`` shows ``notes.txt``, and the writer saves it with ``echo new > notes.txt``. The truncation gives
the encrypted file a new header. gocryptfs keeps the old one under the inode number for as long as any program has the
file open, and has no option against that. So each read gives EIO, also after a new ``open``, until ``less`` ends.
Appends keep the header, so only a read tells whether a change has done this.
"""

import errno
import os
from collections.abc import Callable, Sequence
from pathlib import Path

from cloudverge_cli.vaults.gocryptfs import Decrypting, OpenFile


class StaleFiles:
    """Watches the open files of a read-only vault. ``programs_with`` names the programs that have given files open."""

    def __init__(
        self,
        gocryptfs: Decrypting,
        encrypted: Path,
        folder: Path,
        programs_with: Callable[[Sequence[Path]], str],
    ) -> None:
        self._gocryptfs, self._encrypted, self._folder = gocryptfs, encrypted, folder
        self._programs_with = programs_with
        self._readable: set[OpenFile] = set()
        self._stale: dict[OpenFile, Path] = {}
        self._programs = ""

    def programs(self) -> str:
        """The programs that must close a file now; empty if all open files are readable.

        Can block, and raise OSError.
        """
        found = {each for each in self._gocryptfs.open_files() if each.path.is_relative_to(self._encrypted)}
        plain = {each: self._plain(each) for each in found - self._readable}
        stale = {each: path for each, path in plain.items() if _is_unreadable(path)}
        if stale != self._stale:  # looking at all processes each second would cost too much
            self._programs = (self._programs_with(list(stale.values())) or "a program") if stale else ""
        self._readable, self._stale = found - stale.keys(), stale
        return self._programs

    def _plain(self, file: OpenFile) -> Path:
        return self._folder / self._gocryptfs.decrypt(str(file.path.relative_to(self._encrypted)))


def _is_unreadable(file: Path) -> bool:
    try:
        descriptor = os.open(file, os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK)
        try:
            os.read(descriptor, 1)
        finally:
            os.close(descriptor)
    except OSError as error:
        return error.errno == errno.EIO
    return False
