"""Chooses which entries of the trash ``cv restore FOLDER`` brings back into a folder that exists. Pure.

It is one deletion (``operations/deleters``): the last one in that folder. Otherwise a restore after a mistake would
also bring back what was deleted on purpose just before, perhaps into a folder that has been shared since.
"""

import os
from collections.abc import Sequence
from typing import Final

from cloudverge_protocol.messages import Deleted

# Earlier releases have stored no number of a deletion. What they deleted from a folder within this time counts as one.
TOGETHER_S: Final = 3600.0


def is_same_deletion(entry: Deleted, other: Deleted) -> bool:
    """Whether one process or request has deleted both entries."""
    if entry.deletion or other.deletion:
        return entry.deletion == other.deletion
    return entry.parent == other.parent and abs(entry.at_s - other.at_s) < TOGETHER_S


def names_below(folder: Sequence[bytes], path: str) -> tuple[bytes, ...]:
    """The names from a folder to the entry with this path. Empty if the entry is not below the folder."""
    names = tuple(os.fsencode(path).split(b"/")[1:])
    return names[len(folder) :] if names[: len(folder)] == tuple(folder) else ()
