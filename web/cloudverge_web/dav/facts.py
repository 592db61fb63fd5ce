"""The properties of files that only Nextcloud's apps know, for one request."""

from contextlib import suppress
from typing import Final

from cachetools import LRUCache

from cloudverge_client.api.files import Files, Path, unless_gone
from cloudverge_client.pacing import paced
from cloudverge_protocol.errors import Unavailable
from cloudverge_protocol.ids import ROOT_INODE
from cloudverge_protocol.inodes import Inode
from cloudverge_protocol.moments import at_moment
from cloudverge_web.dav.checksumstore import ChecksumStore, key_of
from cloudverge_web.favourites import favourites_in
from cloudverge_web.thumbnails import has_thumbnail
from cloudverge_web.visits import Visit

SIZES_MAX: Final = 50_000
NOT_COUNTED: Final = -1  # the size of a folder that apps show as pending
SHARE_TYPES: Final = {"user": 0, "file": 0, "team": 1, "link": 3}

Sizes = LRUCache[tuple[int, int, str], int]  # of folders, by space, number for apps, and ETag


def number_of(files: Files, inode: Inode) -> int:
    """The number of a file for apps. No other file of the user has it, and it stays the same after a rename."""
    return at_moment(inode.ino, files.number)


def file_id(files: Files, inode: Inode) -> str:
    """The same in the form that apps want."""
    return f"{number_of(files, inode):08d}cv"


def permissions_of(files: Files, inode: Inode, inner: Path) -> str:
    """The letters for what the user may do. R: share it, which guests may not."""
    if files.session.read_only:
        return "G"
    sharing = "" if files.session.confined else "R"
    if not inner:  # the top of a space cannot be moved or deleted
        return f"{sharing}GCK"
    return f"{sharing}GDNVCK" if inode.is_dir else f"{sharing}GDNVW"


class Facts:
    """Call ``load`` before ``value``, ``load_sizes`` before ``size``, and ``load_checksums`` before ``checksums``."""

    def __init__(self, visit: Visit, sizes: Sizes, store: ChecksumStore | None = None) -> None:
        self._visit, self._known, self._store = visit, sizes, store or ChecksumStore()
        self._listed: dict[Files, set[tuple[int, str]]] = {}  # files, by inode number and ETag
        self._checksums: dict[tuple[Files, int, str], str] = {}
        self._wanted: dict[Files, dict[int, tuple[int, int, str]]] = {}
        self._sizes: dict[tuple[Files, int], int] = {}
        self._shares: dict[tuple[int, int], set[int]] = {}
        self._owners: dict[int, str] = {}
        self.favourites = frozenset[int]()
        self.is_loaded = False

    async def load(self) -> None:
        """Load what is the same for all files."""
        visit = self._visit
        places = await visit.places()
        self._owners = {place.number: getattr(each, "by", "") or visit.who.user for place, each in places}
        for each in visit.device.given:
            if each.kind in SHARE_TYPES:
                self._shares.setdefault((each.space, each.root), set()).add(SHARE_TYPES[each.kind])
        starred = set[int]()
        for place in set(visit.opened.values()):
            starred.update(at_moment(ino, place.number) for ino in await favourites_in(visit, place))
        self.favourites = (await visit.remembered.of(visit.who.key)).marked | starred
        self.is_loaded = True

    def expect(self, files: Files, inode: Inode, tag: str) -> None:
        """A folder's size or a file's checksums may be asked for. Then those of a whole list are loaded at once."""
        if inode.is_dir:
            self._wanted.setdefault(files, {})[inode.ino] = files.session.space, number_of(files, inode), tag
        else:
            self._listed.setdefault(files, set()).add((inode.ino, tag))

    def checksums(self, files: Files, inode: Inode, tag: str) -> str | None:
        """The checksums of the contents with this ETag: empty if none are known, and None if they are not loaded."""
        return "" if inode.is_dir else self._checksums.get((files, inode.ino, tag))

    async def load_checksums(self, files: Files) -> None:
        """Load the checksums of the expected files of one space."""

        def key_if_unchanged(ino: int, tag: str) -> bytes:
            row = files.fs.view.row(ino)
            return key_of(files, row) if files.tag(row) == tag else b""

        keys = dict.fromkeys(self._listed.pop(files, ()), b"")
        async for ino, tag in paced(keys):
            with unless_gone():
                keys[ino, tag] = await files.fs.runner.retry(key_if_unchanged, ino, tag)
        found = await self._store.find(list(keys.values()))
        self._checksums.update(((files, *each), found.get(key, "")) for each, key in keys.items())

    def size(self, files: Files, inode: Inode) -> int | None:
        """The bytes of a file, or of all files in a folder; None if that is not loaded."""
        if inode.ino == ROOT_INODE and not self._visit.opened[files].grant:
            return int(files.session.used_bytes)
        return self._sizes.get((files, inode.ino)) if inode.is_dir else inode.size

    async def load_sizes(self, files: Files) -> None:
        """Load the sizes of the expected folders of one space."""
        wanted, visit = self._wanted.pop(files, {}), self._visit
        if not visit.opened[files].grant:
            wanted.pop(ROOT_INODE, None)
        sizes = {ino: self._known[key] for ino, key in wanted.items() if key in self._known}
        if len(wanted) == 1:
            # Before a sync app downloads a new folder, it asks for that one's size alone, to warn of a large download.
            # Lists do without, or each change in a very large folder would have all of it counted.
            [(ino, key)] = wanted.items()
            if sizes.setdefault(ino, NOT_COUNTED) == NOT_COUNTED:
                with suppress(Unavailable):  # it takes too long
                    sizes[ino] = self._known[key] = (await self._count(files, [ino], whole=True)).get(ino, 0)
        elif missing := list(wanted.keys() - sizes.keys()):
            found = await self._count(files, missing)
            for ino in missing:
                sizes[ino] = self._known[wanted[ino]] = found.get(ino, 0)
        self._sizes.update(((files, ino), size) for ino, size in sizes.items())

    async def _count(self, files: Files, inos: list[int], *, whole: bool = False) -> dict[int, int]:
        """The folders of one request share a limit of names, so those that have reached it are asked for alone."""
        ticket = await self._visit.ticket(self._visit.opened[files])
        found = await self._visit.device.people.sizes(ticket, inos, whole=whole)
        sizes = found.sizes | dict.fromkeys(found.partial, NOT_COUNTED)
        for ino in found.partial if len(inos) > 1 else ():
            sizes |= await self._count(files, [ino])
        return sizes

    def share_types(self, files: Files, inode: Inode) -> list[int]:
        """The kinds of shares that this file or folder has."""
        return (
            [] if files.session.confined else sorted(self._shares.get((files.session.space, inode.ino), ()))
        )

    def value(self, name: str, files: Files, inode: Inode, inner: Path) -> str | None:
        """A property that is a text, by its name with the prefix; None if it is not one of these."""
        match name:
            case "oc:id":
                return file_id(files, inode)
            case "oc:fileid":
                return str(number_of(files, inode))
            case (
                "oc:data-fingerprint"
            ):  # if it changes, clients upload what the server lacks, and delete nothing
                return files.session.history
            case "oc:permissions":
                return permissions_of(files, inode, inner)
            case "oc:favorite":
                return str(int(number_of(files, inode) in self.favourites))
            case "oc:owner-id" | "oc:owner-display-name":
                return self._owners.get(files.number, "")
            case "nc:has-preview":
                return str(has_thumbnail(b"".join(inner[-1:]), inode)).lower()
        return None
