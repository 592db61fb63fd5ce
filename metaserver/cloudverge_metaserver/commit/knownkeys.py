"""The keys that were looked up in the database for a ``BatchSet``, so that nothing is loaded twice. Pure."""

from collections.abc import Iterable, Mapping

from cloudverge_protocol.ids import REGION_MAX, InodeId
from cloudverge_protocol.inodes import Inode
from cloudverge_protocol.keys import Keys, Name, Span


class KnownKeys:
    """Contains the keys that were looked up (``add``) and the inodes that the batch has created (``add_made``)."""

    def __init__(self) -> None:
        self._inodes: set[InodeId] = set()
        self._dentries: set[Name] = set()
        self._spans: dict[InodeId, list[tuple[int, int]]] = {}
        self._span_count = 0
        self._xattrs: set[InodeId] = set()
        self._orphans: set[InodeId] = set()
        self._made: set[InodeId] = set()
        # The names whose departures were loaded. Other names in ``_dentries`` were only presumed to be absent.
        self._departures: set[Name] = set()

    @property
    def count(self) -> int:
        """How many keys there are."""
        single = len(self._inodes) + len(self._dentries) + len(self._xattrs) + len(self._orphans)
        return single + len(self._made) + self._span_count

    def add(self, keys: Keys) -> None:
        """Remember that these keys have been looked up, whether they have rows or not."""
        self._inodes |= keys.inodes
        self._dentries |= keys.dentries
        self._xattrs |= keys.xattrs
        self._orphans |= keys.orphans
        self._span_count += len(keys.spans)
        for ino, low, high in keys.spans:
            self._spans.setdefault(ino, []).append((low, high))

    def add_made(self, ino: InodeId) -> None:
        """This inode is new, so all of its rows are known."""
        self._inodes.add(ino)
        self._made.add(ino)

    def add_departures(self, names: Iterable[Name]) -> None:
        """The departures from these names have been loaded."""
        self._departures.update(names)

    def has_departures(self, name: Name, ino: InodeId) -> bool:
        """Whether the departures from this name are loaded, or need not be because the inode or the folder is new."""
        return name in self._departures or ino in self._made or name[0] in self._made

    def without(self, keys: Keys, inodes: Mapping[InodeId, Inode]) -> Keys:
        """``keys`` without those that are known; ``inodes`` are the loaded rows."""
        made = self._made
        return Keys(
            keys.inodes - self._inodes,
            {name for name in keys.dentries - self._dentries if name[0] not in made},
            {span for span in keys.spans if not self._has_span(span)},
            keys.xattrs - self._xattrs - made,
            keys.orphans - self._orphans - made,
            _without_chain(keys.chains, inodes),
        )

    def _has_span(self, span: Span) -> bool:
        ino, low, high = span
        if ino in self._made:
            return True
        return any(first <= low and min(high, REGION_MAX) <= last for first, last in self._spans.get(ino, ()))


def _without_chain(folders: Iterable[InodeId], inodes: Mapping[InodeId, Inode]) -> set[InodeId]:
    """The folders for which not all folders above are loaded. Each row is visited once."""
    whole: dict[InodeId, bool] = {}
    for folder in folders:
        path: list[InodeId] = []
        ino = folder
        while ino not in whole:
            row = inodes.get(ino)
            if row is None or row.parent == ino:
                whole[ino] = row is not None
            else:
                whole[ino] = False  # for now; it stays False if the parents form a cycle
                path.append(ino)
                ino = row.parent
        for ino in path:
            whole[ino] = whole[inodes[path[-1]].parent]
    return {folder for folder in folders if not whole[folder]}
