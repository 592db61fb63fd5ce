"""What the web server remembers for each user: favourites, and the addresses of the links that were made here.

auth has only a hash of each link. The page and the apps show its maker the address again.
"""

from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Final

import msgspec
import trio
from cachetools import LRUCache
from msgspec.structs import replace

from cloudverge_protocol.errors import Code, Refused
from cloudverge_web import statefile
from cloudverge_wire.limits import Turns

USERS_MAX: Final = 200  # in memory
PLACES_MAX: Final = 5000  # of all users, in ``followed``
FAVOURITES_MAX: Final = 2000
LINKS_MAX: Final = 1000  # the newest ones


class Notes(msgspec.Struct, frozen=True):
    """Of one user. ``favourites``: the numbers of files for apps. ``links``: addresses by the number of the grant."""

    favourites: frozenset[int] = frozenset()
    links: dict[int, str] = {}

    def __repr__(self) -> str:
        return f"<{len(self.favourites)} favourites, {len(self.links)} links>"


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

    async def set_favourite(self, user: str, number: int, *, is_favourite: bool) -> None:
        """Mark a file, or remove its mark. Raises Refused."""

        def change(notes: Notes) -> Notes:
            marked = notes.favourites | {number} if is_favourite else notes.favourites - {number}
            if len(marked) > FAVOURITES_MAX:
                raise Refused(
                    Code.TOO_BIG, f"you have {FAVOURITES_MAX} favourites, the maximum: remove one first"
                )
            return replace(notes, favourites=marked)

        await self._update(user, change)

    async def renumber_favourites(self, user: str, numbers: Mapping[int, int]) -> None:
        """Move marks to other files; to 0: remove them."""

        def change(notes: Notes) -> Notes:
            return replace(notes, favourites=frozenset(numbers.get(n, n) for n in notes.favourites) - {0})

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
