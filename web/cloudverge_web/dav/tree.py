"""All files of a user as one tree, because apps know only one root.

The root is the user's first space. The other spaces, and the folders that others have shared, are folders in it.
Those of other people have the name of the owner behind their own: else somebody could share a folder with the name
that an app uses, and get its files. ``sharenames`` decides between equal names.
"""

import os
from collections.abc import Sequence
from contextlib import suppress
from hashlib import blake2b
from typing import Final

from cloudverge_client.api.files import Files, Path, names_in, unless_gone
from cloudverge_client.api.nameforms import has_other_forms, stored_name
from cloudverge_client.pacing import paced
from cloudverge_client.words.utf8names import for_apps, from_apps, may_be_shortened
from cloudverge_protocol.errors import Code, Denied, Refused, Unavailable
from cloudverge_protocol.ids import ROOT_INODE
from cloudverge_protocol.inodes import Inode
from cloudverge_protocol.moments import moment_of, present
from cloudverge_web.devices import Place
from cloudverge_web.favourites import last_known_favourites
from cloudverge_web.sharenames import RootNames, settled
from cloudverge_web.views import shown
from cloudverge_web.visits import Visit
from cloudverge_web.wholefolders import numbers_by_name

OTHERS_MAX: Final = 30  # that stay open during a request; further ones are opened one at a time
NAME_CHARS: Final = 180  # of the name of a share, as auth cuts it
DIGITS_MAX: Final = 20


class Tree:
    """The tree of one request."""

    def __init__(self, visit: Visit) -> None:
        self.visit = visit
        self._settled: RootNames | None = None
        self._tops: dict[Files, str] = {}  # the tags of the other spaces
        self._labelled: set[Files] = set()
        self._opened: Sequence[tuple[bytes, Files, Inode]] | None = None

    async def locate(self, path: Path) -> tuple[Files, Path]:
        """The space of a path, and the path in it."""
        if not path:
            return await self._own(), path
        first, live = os.fsdecode(path[0]), await self._live()
        names = self.visit.share_names.cached(self.visit.who.key)
        if names is None or not _is_clear(names, live, first):
            names, live = await self._names(), await self._live()
        if names.shares.get(first) in live:
            return await self.visit.files(names.shares[first]), path[1:]
        if first in names.aliases:
            return await self._own(), (names.aliases[first].encode(), *path[1:])
        if first in names.aliases.values():
            raise Refused(Code.NOT_FOUND, f"{first} is not shared with you any more")
        return await self._own(), path

    async def _own(self) -> Files:
        places = await self.visit.places()
        if not places:
            raise Refused(Code.NOT_FOUND, "you have no space")
        return await self.visit.files(places[0][0])

    async def _live(self) -> set[Place]:
        return {place for place, _ in (await self.visit.places())[1:]}

    async def _names(self, listed: Sequence[tuple[bytes, Inode]] | None = None) -> RootNames:
        """The names in the root, after new shares and files have got theirs. ``listed``: the own files."""
        visit = self.visit

        async def decide(known: RootNames | None) -> RootNames:
            live, named = await self._live(), set(known.shares.values() if known else ())
            if not live and not (known and known.used):
                return RootNames()
            files = await self._own()
            found = await files.children(await files.find(())) if listed is None else listed
            own = {os.fsdecode(name): inode.btime_ns / 1e9 async for name, inode in paced(found)}
            if known and any(name in own and place not in live for name, place in known.shares.items()):
                visit.forget_places()  # the share may be newer than the list of this device
                live = await self._live()
            return settled(known, live, await visit.device.people.share_names() if live - named else (), own)

        if self._settled is None or listed is not None:
            self._settled = await visit.share_names.update(visit.who.key, decide)
        return self._settled

    async def stored(self, path: Path) -> Path:
        """The true names in a path that an app has sent."""
        return await self.matched(await self.unescaped(path))

    async def matched(self, path: Path) -> Path:
        """The path with each name in the Unicode form in which it is stored (see ``nameforms``)."""
        found: Path = ()
        for name in path:
            if has_other_forms(name):
                try:
                    files, inner = await self.locate(found)
                    shares = () if found else await self.others()
                    name = await stored_name(files, await files.find_folder(inner), name, shares)
                except Refused as error:
                    if error.code not in (Code.NOT_FOUND, Code.NOT_DIR, Code.NAME_TOO_LONG):
                        raise
                    return (*found, *path[len(found) :])
            found = (*found, name)
        return found

    async def unescaped(self, path: Path) -> Path:
        """The path that an app has sent, without the escapes of ``utf8names``."""
        found: Path = ()
        for sent in path:
            name = from_apps(sent)
            if name != sent and for_apps(name) != sent:
                raise Refused(Code.INVALID, f"{shown(sent)} has characters from U+EF80 to U+EFFF: rename it")
            if may_be_shortened(sent):
                with unless_gone():
                    files, inner = await self.locate(await self.matched(found))
                    below = await numbers_by_name(files, await files.find_folder(inner))
                    name, *_ = *[each async for each in paced(below) if for_apps(each) == sent], name
            found = (*found, name)
        return found

    async def tagged(self, files: Files, inode: Inode, *, is_root: bool = False) -> tuple[Inode, str]:
        """A file or folder as it is now, and its ETag."""
        if inode.ino == ROOT_INODE and files in self._tops:
            return inode, self._tops[files]
        if inode.is_dir:
            await self._label(files)
            version = await files.versions.of(inode.ino)
            tag = files.tag(inode)
            return inode, f"{tag}-{await self.version_of_root(version):x}" if is_root else tag
        try:
            return await files.tagged(inode.ino)
        except Refused as error:
            if error.code != Code.NOT_FOUND:
                raise
        # Another file may have replaced it just now. If a list lacked the name, clients would delete their copy.
        return inode, f"{inode.ino:x}-gone"

    async def _label(self, files: Files) -> None:
        """Apps show shares and favourites, and see a new one only if the folders above it have new ETags."""
        if files not in self._labelled:
            visit, starred = self.visit, []
            with suppress(Unavailable):  # a damaged file of favourites must not stop plain WebDAV
                starred = await last_known_favourites(visit, visit.opened[files])
            space = None if files.session.confined else files.session.space
            shared = [(each.root, each.kind) for each in visit.device.given if each.space == space]
            files.versions.label(frozenset([*shared, *((ino, "favourite") for ino in starred)]))
            self._labelled.add(files)

    async def with_number(self, number: str) -> tuple[Files, Path]:
        """The file with this number (``number_of``): its space, and the path in it. Raises Refused(NOT_FOUND)."""
        digits = number.partition("cv")[0]
        ino = int(digits) if digits.isdecimal() and len(digits) < DIGITS_MAX else 0
        people = self.visit.device.people
        for place, _ in await self.visit.places():
            if place.number == moment_of(ino):
                ticket = await self.visit.ticket(place)
                if path := (await people.places(ticket, [present(ino)])).get(present(ino)):
                    files = await self.visit.files(place)
                    return files, await files.find_shown(present(ino), names_in(path))
        raise Refused(Code.NOT_FOUND, "there is no such file")

    async def path_of(self, place: Place, inner: Path) -> Path | None:
        """The reverse of ``locate``; None if the tree does not have this place."""
        names = await self._names()
        if place in await self._live():
            return next(
                ((name.encode(), *inner) for name, each in names.shares.items() if each == place), None
            )
        aliases = {name.encode(): alias.encode() for alias, name in names.aliases.items()}
        return (aliases.get(inner[0], inner[0]), *inner[1:]) if inner else ()

    async def others(self) -> dict[bytes, Place]:
        """The other spaces, by their names in the root."""
        names, live = await self._names(), await self._live()
        return {name.encode(): place for name, place in names.shares.items() if place in live}

    async def children(self, files: Files, folder: Inode, path: Path) -> list[tuple[bytes, Files, Inode]]:
        """All that is in a folder: the name, the space, and the file. Apps know only files and folders."""
        listed = await files.children(folder)
        found = [(name, files, inode) async for name, inode in paced(listed) if inode.is_dir or inode.is_file]
        if path:
            return found
        aliases = {
            name.encode(): alias.encode() for alias, name in (await self._names(listed)).aliases.items()
        }
        return [(aliases.get(name, name), files, inode) async for name, _, inode in paced(found)] + [
            *await self._open_others()
        ]

    async def version_of_root(self, own: int) -> int:
        """A number that changes with everything in the tree. ``own``: the version of the first space."""
        others = [(name, self._tops[files]) for name, files, _ in await self._open_others()]
        return int.from_bytes(blake2b(repr((own, others)).encode(), digest_size=8).digest())

    async def _open_others(self) -> Sequence[tuple[bytes, Files, Inode]]:
        """The other spaces and their top folders.

        A shared folder that was deleted is left out. Any other failure is one of the whole list: clients delete their
        copies of what is missing in it.
        """
        if self._opened is None:
            opened: list[tuple[bytes, Files, Inode]] = []
            for name, place in (await self.others()).items():
                try:
                    if len(opened) < OTHERS_MAX:
                        await self.visit.files(place)
                    async with self.visit.briefly(place) as files:
                        top, self._tops[files] = await self.tagged(files, await files.check_root())
                    opened.append((name, files, top))
                except Refused as error:
                    if error.code != Code.NOT_FOUND:
                        raise
                except Denied:
                    self.visit.forget_places()  # it may have been revoked just now
                    if place in await self._live():
                        raise
            self._opened = opened
        return self._opened


def _is_clear(names: RootNames, live: set[Place], name: str) -> bool:
    """Whether the record tells what a name stands for, without a look at the user's own files."""
    if name in names.shares:
        return names.shares[name] in live
    return name not in names.aliases and live <= set(names.shares.values())
