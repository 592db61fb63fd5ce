"""Prefetched pages of names, for the folders that are being listed. Above a limit, the oldest page is dropped."""

from bisect import bisect_right
from operator import itemgetter
from typing import Final, NamedTuple

from cloudverge_client.metadata.cache import Rows
from cloudverge_client.metadata.database import Listed
from cloudverge_host.caps import cap
from cloudverge_protocol.ids import ID_MAX

PAGE: Final = cap(256, tiny=3)  # names fetched at once
PAGES_MAX: Final = 64

_dentry = itemgetter(0)


class _Page(NamedTuple):
    """The first names with dentry ids above ``start``. Valid while ``Rows.epoch`` equals ``epoch``."""

    start: int
    epoch: int
    names: list[Listed]


class FolderPages:
    """One page of names for each folder that is being listed.

    Names may be added or deleted meanwhile, but must not change their dentry id, by which a page is sorted. So a rename
    within a folder calls ``drop``.
    """

    def __init__(self, rows: Rows) -> None:
        self._rows = rows
        self._pages: dict[int, _Page] = {}

    def __len__(self) -> int:
        return len(self._pages)

    def names(self, folder: int, after: int, end: int) -> list[Listed]:
        """The next names with ids above ``after`` and up to ``end``, in order; empty at the end."""
        if after >= end:
            self._pages.pop(folder, None)
            return []
        page = self._pages.get(folder)
        epoch = self._rows.epoch
        if page is None or page.epoch != epoch or not page.start <= after < page.names[-1][0]:
            self._pages.pop(folder, None)
            fetched = self._rows.page(folder, after, PAGE)
            if not fetched:
                return []
            page = self._pages[folder] = _Page(after, epoch, fetched)
            if len(self._pages) > PAGES_MAX:
                del self._pages[next(iter(self._pages))]
        names = page.names
        return names[bisect_right(names, after, key=_dentry) : bisect_right(names, end, key=_dentry)]

    def last(self, folder: int) -> int:
        """The highest id in a folder; 0 if it is empty. The first page usually contains it."""
        names = self.names(folder, 0, ID_MAX)
        if len(names) == PAGE or self._rows.changed_names(folder):
            return self._rows.last_dentry(folder)
        return names[-1][0] if names else 0

    def drop(self, folder: int) -> None:
        """Drop the page of a folder, because one of its names has changed its id."""
        self._pages.pop(folder, None)
