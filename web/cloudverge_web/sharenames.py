"""Decides what each name in the root of WebDAV stands for: a share, or something in the user's first space.

Sync clients upload by path, and delete what a list lacks. So what had a name first keeps it, and a share never gets a
name that another one has had.

auth proposes the names of shares. It does not know the user's own files, and a restore makes it forget names. So the
names in use are recorded here, in one file for each user.
"""

import itertools
from collections.abc import Awaitable, Callable, Collection, Mapping, Sequence
from pathlib import Path
from typing import Final

import msgspec
import trio
from cachetools import LRUCache

from cloudverge_client.account.answers import ShareName
from cloudverge_client.words.utf8names import cut
from cloudverge_web import statefile
from cloudverge_web.devices import Place
from cloudverge_wire.limits import Turns

USERS_MAX: Final = 1000  # in memory
STEM_BYTES: Final = 240


class RootNames(msgspec.Struct, frozen=True):
    """The names of one user."""

    shares: dict[str, Place] = {}  # also ended ones, which can come back
    aliases: dict[str, str] = {}  # of own files whose true name, the value, was taken
    used: frozenset[str] = frozenset()  # all that were ever given


def settled(
    known: RootNames | None, live: Collection[Place], proposed: Sequence[ShareName], own: Mapping[str, float]
) -> RootNames:
    """Names for all ``live`` shares and ``own`` files, which come with their time of birth. Pure."""
    before = known or RootNames()
    aliases = {alias: name for alias, name in before.aliases.items() if name in own}
    shown = own.keys() - aliases.values()
    # Clients put their unsent work for an ended share into a new folder with its name.
    shares = {name: place for name, place in before.shares.items() if place in live or name not in shown}
    used, named, reserved = set(before.used), set(shares.values()), {each.name for each in proposed}

    def free(name: str, ending: str = "") -> str:
        stem = cut(name.encode(), STEM_BYTES).decode() + ending
        tried = itertools.chain([stem], (f"{stem} {number}" for number in itertools.count(2)))
        return next(each for each in tried if not (each in used or each in own or each in reserved))

    for each in proposed:
        place, name = Place(each.space, each.grant), each.name
        if place in live and place not in named:
            # Without a record, only the times tell which of the two clients have seen.
            is_own = name in own and (known is not None or own[name] < each.since)
            name = free(name) if is_own or name in used else name
            shares[name] = place
            used.add(name)
    for name in sorted(shown & {*shares, *aliases}):
        alias = free(name, " (own)")
        aliases[alias] = name
        used.add(alias)
    return RootNames(shares, aliases, frozenset(used))


class ShareNames:
    """The records of all users. Without a folder, they are only in memory."""

    def __init__(self, folder: Path | None = None) -> None:
        self._folder = folder
        self._known: LRUCache[str, RootNames] = LRUCache(USERS_MAX)
        self._turns = Turns(1, trio.Semaphore)

    def cached(self, user: str) -> RootNames | None:
        """The record of a user, if it is in memory."""
        return self._known.get(user)

    async def update(
        self, user: str, decide: Callable[[RootNames | None], Awaitable[RootNames]]
    ) -> RootNames:
        """Replace the record of a user. It is on the disk before any client sees its names."""
        path = None if self._folder is None else self._folder / f"{user}.json"
        async with self._turns.of(user):
            known = self._known.get(user)
            if known is None and path is not None:
                known = await trio.to_thread.run_sync(statefile.load, path, RootNames)
            names = await decide(known)
            if names != known and path is not None:
                await trio.to_thread.run_sync(statefile.save, path, names)
            self._known[user] = names
        return names
