"""Chooses which entries of the trash ``cv restore FOLDER`` brings back into a folder that exists. Pure.

It is one deletion (``operations/deleters``). Otherwise a restore after a mistake would also bring back what was deleted
on purpose, perhaps into a folder that has been shared since.

The last deletion is clearly meant if it has removed a listed entry from the folder itself, or a short-lived one if
there is no other deletion. Otherwise it may be a colleague's or a program's, so the user must choose.

Example: ``rm A/report``, then ``rm A/public/salaries``. ``cv restore A`` names both, and restores neither.
"""

import os
import zlib
from collections.abc import Container, Iterable, Sequence
from dataclasses import dataclass
from typing import Final

from cloudverge_client.journal.merging.programfiles import LOGS
from cloudverge_protocol.byproducts import is_by_product
from cloudverge_protocol.messages import Deleted

# Earlier releases have stored no number of a deletion. What they deleted from a folder within this time counts as one.
TOGETHER_S: Final = 3600.0
CHOICES_MAX: Final = 4


def is_same_deletion(entry: Deleted, other: Deleted) -> bool:
    """Whether one process or request has deleted both entries."""
    if entry.deletion or other.deletion:
        return entry.deletion == other.deletion
    return entry.parent == other.parent and abs(entry.at_s - other.at_s) < TOGETHER_S


def is_by_user(entry: Deleted, logs: Container[int]) -> bool:
    """Whether the entry's name is free, and it is no by-product. ``logs`` has the inodes of the logs of databases.

    An editor that deletes its swap file, or a database its log, must not hide what the user has deleted before.
    """
    if entry.name.endswith(LOGS):  # such as travel-journal, which is a user's file if there is no file travel
        return not entry.is_name_used and entry.inode.ino not in logs
    return not entry.is_name_used and (entry.inode.is_dir or not is_by_product(entry.name))


def first_free(entries: Iterable[Deleted]) -> Deleted | None:
    """The first of these entries whose name is free."""
    return next((each for each in entries if not each.is_name_used), None)


def key_of(entry: Deleted) -> str:
    """The word by which a user chooses the deletion of this entry. Those of earlier releases have no number."""
    return f"{zlib.crc32(b'%d/%d/%s' % (entry.parent, entry.inode.ino, entry.name)):08x}"


@dataclass(slots=True)
class Choice:
    """A deletion, with its newest entry. ``is_direct``: it has removed a listed entry from the folder itself."""

    names: tuple[bytes, ...]
    entry: Deleted
    is_direct: bool
    count: int = 1


class Choices:
    """The last few deletions below a folder, and the last one in the folder itself. ``found`` has the newest first."""

    def __init__(self, logs: Container[int]) -> None:
        self._logs = logs
        self.found: list[Choice] = []

    def add(self, names: tuple[bytes, ...], entry: Deleted) -> None:
        """Take the next older entry, which has these names below the folder."""
        if not is_by_user(entry, self._logs) or (entry.is_short_lived and len(names) > 1):
            return
        is_direct = len(names) == 1 and not entry.is_short_lived
        for each in self.found:
            if is_same_deletion(each.entry, entry):
                each.is_direct, each.count = each.is_direct or is_direct, each.count + 1
                return
        if entry.is_short_lived and any(each.entry.is_short_lived for each in self.found):
            return  # programs delete temporary files all the time, and would fill the list
        if len(self.found) < CHOICES_MAX or (is_direct and not any(each.is_direct for each in self.found)):
            self.found.append(Choice(names, entry, is_direct))

    @property
    def is_clear(self) -> bool:
        """Whether the user can only mean the last deletion."""
        last = self.found[0]
        return last.is_direct or len(self.found) == len(last.names) == 1


def names_below(folder: Sequence[bytes], path: str) -> tuple[bytes, ...]:
    """The names from a folder to the entry with this path. Empty if the entry is not below the folder."""
    names = tuple(os.fsencode(path).split(b"/")[1:])
    return names[len(folder) :] if names[: len(folder)] == tuple(folder) else ()
