"""What the web server remembers for each user: favourites, and the addresses of the links that were made here.

auth stores only a hash of each link, so the address is kept here for the page and the apps to show it again.
"""

from collections.abc import Callable, Collection, Mapping
from pathlib import Path
from typing import Final, NamedTuple

import msgspec
import trio
from cachetools import LRUCache
from msgspec.structs import replace

from cloudverge_protocol.errors import Code, Refused
from cloudverge_protocol.moments import at_moment, moment_of, present
from cloudverge_web import statefile
from cloudverge_wire.limits import Turns

USERS_MAX: Final = 200  # in memory
PLACES_MAX: Final = 5000  # of all users, in ``followed``
FAVOURITES_MAX: Final = 2000
LINKS_MAX: Final = 1000  # the newest ones


class Star(NamedTuple):
    """A favourite item. ``ino``: the inode that it had when the metaserver was last asked; 0: it was gone."""

    place: int
    item: int
    ino: int

    @property
    def number(self) -> int:
        """The id of the file for apps, which combines the place and the inode."""
        return at_moment(self.ino, self.place)


class Notes(msgspec.Struct, frozen=True):
    """All that is remembered for one user.

    ``links``: the addresses of links, by the number of the grant. ``stars``: the favourites that have an item.
    ``favourites``: those without one, as ids like ``Star.number``. They are top folders of places, or were stored by an
    earlier release.
    """

    favourites: frozenset[int] = frozenset()
    links: dict[int, str] = {}
    stars: frozenset[Star] = frozenset()

    @property
    def marked(self) -> frozenset[int]:
        """The ids (see ``Star.number``) of all favourites that are not known to be gone."""
        return self.favourites.union(star.number for star in self.stars if star.ino)

    @property
    def count(self) -> int:
        """The number of favourites, including those whose files are gone."""
        return len(self.favourites) + len(self.stars)

    def __repr__(self) -> str:
        return f"<{self.count} favourites, {len(self.links)} links>"


class Remembered:
    """The notes of all users, by ``Who.key``. Without a folder, they are only in memory."""

    def __init__(self, folder: Path | None = None) -> None:
        self._folder = folder
        self._known: LRUCache[str, Notes] = LRUCache(USERS_MAX)
        self._turns = Turns(1, trio.Semaphore)
        # By user and place: the seq of the space when its favourites were last brought up to date.
        self.followed: LRUCache[tuple[str, int], int] = LRUCache(PLACES_MAX)

    async def of(self, user: str) -> Notes:
        """The notes of a user."""
        return self._known.get(user) or await self._update(user, lambda notes: notes)

    async def add_link(self, user: str, grant: int, url: str) -> None:
        """Remember the address of a new link."""
        await self._update(
            user, lambda notes: replace(notes, links=dict([*notes.links.items(), (grant, url)][-LINKS_MAX:]))
        )

    async def add_favourite(self, user: str, number: int, item: int | None) -> None:
        """Add a favourite. Raises Refused if the user has too many."""

        def change(notes: Notes) -> Notes:
            if item is None:
                notes = replace(notes, favourites=notes.favourites | {number})
            else:
                notes = replace(notes, stars=notes.stars | {Star(moment_of(number), item, present(number))})
            if notes.count > FAVOURITES_MAX:
                raise Refused(
                    Code.TOO_BIG, f"you have {FAVOURITES_MAX} favourites, the maximum: remove one first"
                )
            return notes

        await self._update(user, change)

    async def remove_favourites(self, user: str, numbers: Collection[int]) -> None:
        """Remove the favourites with these ids."""

        def change(notes: Notes) -> Notes:
            stars = frozenset(star for star in notes.stars if star.number not in numbers)
            return replace(notes, favourites=notes.favourites.difference(numbers), stars=stars)

        await self._update(user, change)

    async def update_favourites(
        self, user: str, moved: Mapping[Star, Star], converted: Mapping[int, Star]
    ) -> None:
        """Replace stars, and favourites without an item, unless the user has removed them meanwhile."""

        def change(notes: Notes) -> Notes:
            stars = frozenset(moved.get(star, star) for star in notes.stars)
            new = (star for number, star in converted.items() if number in notes.favourites)
            return replace(notes, favourites=notes.favourites.difference(converted), stars=stars.union(new))

        await self._update(user, change)

    async def _update(self, user: str, change: Callable[[Notes], Notes]) -> Notes:
        path = None if self._folder is None else self._folder / f"{user}.json"
        async with self._turns.of(user):
            known = self._known.get(user)
            if known is None and path is not None:
                known = await trio.to_thread.run_sync(statefile.load, path, Notes)
            notes = change(known or Notes())
            if notes != (known or Notes()) and path is not None:
                await trio.to_thread.run_sync(statefile.save, path, notes)
            self._known[user] = notes
        return notes
