"""Finds the new names in folders when the metaserver cannot tell what has changed. Pure.

That happens to a guest whenever something is moved into its folder from outside.
"""

from collections import defaultdict
from collections.abc import Collection, Iterable
from typing import NamedTuple

from cloudverge_protocol.inodes import Inode


class FormerListing(NamedTuple):
    """``names`` is None if the folder was not known as a whole."""

    mtime_ns: int
    names: frozenset[bytes] | None


def former_listings(
    folders: Iterable[Inode], listed: Collection[int], names: Iterable[tuple[int, bytes]]
) -> dict[int, FormerListing]:
    """``listed``: the folders of which ``names`` has all."""
    by_folder = defaultdict[int, set[bytes]](set)
    for folder, name in names:
        if folder in listed:
            by_folder[folder].add(name)
    return {
        each.ino: FormerListing(each.mtime_ns, frozenset(by_folder[each.ino]) if each.ino in listed else None)
        for each in folders
    }
