"""Chooses which entries of the trash ``cv restore FOLDER`` brings back into a folder that exists. Pure.

It is one deletion (``operations/deleters``): the last one in or below that folder. Otherwise a restore after a
mistake would also bring back what was deleted on purpose before, perhaps into a folder that has been shared since.
"""

import os
from collections.abc import Iterable, Sequence
from typing import Final

from cloudverge_protocol.byproducts import is_by_product
from cloudverge_protocol.messages import Deleted

# Earlier releases have stored no number of a deletion. What they deleted from a folder within this time counts as one.
TOGETHER_S: Final = 3600.0


def is_same_deletion(entry: Deleted, other: Deleted) -> bool:
    """Whether one process or request has deleted both entries."""
    if entry.deletion or other.deletion:
        return entry.deletion == other.deletion
    return entry.parent == other.parent and abs(entry.at_s - other.at_s) < TOGETHER_S


def first_by_user(entries: Iterable[Deleted]) -> Deleted | None:
    """The first of these entries whose name is free. A by-product counts only if there is nothing else.

    An editor that deletes its swap file, or a database its log, must not hide what the user has deleted before.
    """
    by_product = None
    for each in entries:
        if each.is_name_used:
            continue
        if each.inode.is_dir or not is_by_product(each.name):
            return each
        by_product = by_product or each
    return by_product


def names_below(folder: Sequence[bytes], path: str) -> tuple[bytes, ...]:
    """The names from a folder to the entry with this path. Empty if the entry is not below the folder."""
    names = tuple(os.fsencode(path).split(b"/")[1:])
    return names[len(folder) :] if names[: len(folder)] == tuple(folder) else ()
