"""Finds the shared folders that were deleted. auth does not know that, and still lists their shares."""

from collections.abc import Sequence
from typing import Final

import trio

from cloudverge_client.account.answers import Grant
from cloudverge_client.account.everywhere import ask_each
from cloudverge_client.account.serverapi import People
from cloudverge_protocol.errors import Code, Refused
from cloudverge_protocol.ids import ROOT_INODE

ASKED_MAX: Final = 8
WITHIN_S: Final = 1.0


class DeletedShares:
    """What one browser has learnt. Every page needs it, so many shares take turns, and a failure hides nothing."""

    def __init__(self, people: People) -> None:
        self._people = people
        self._deleted: set[int] = set()
        self._asked_s: dict[int, float] = {}
        self._listed_s = float("-inf")

    async def among(self, grants: Sequence[Grant], listed_s: float) -> frozenset[int]:
        """The ids of those that are known to be deleted. Asks once for each new list, which ``listed_s`` tells."""
        if listed_s > self._listed_s:
            self._listed_s = listed_s
            self._asked_s = {each.id: self._asked_s.get(each.id, float("-inf")) for each in grants}
            self._deleted.intersection_update(self._asked_s)
            with trio.move_on_after(WITHIN_S):
                await ask_each(sorted(grants, key=lambda each: self._asked_s[each.id])[:ASKED_MAX], self.ask)
        return frozenset(self._deleted)

    async def ask(self, grant: Grant) -> bool:
        """Whether the folder of this share is deleted now."""
        self._asked_s[grant.id] = trio.current_time()
        if grant.root == ROOT_INODE:  # it cannot be deleted, but exists only from its first use on
            return False
        try:
            await self._people.thing(await self._people.ticket("", grant.id), "/")
        except Refused as error:
            if error.code != Code.NOT_FOUND:
                raise
            self._deleted.add(grant.id)
            return True
        self._deleted.discard(grant.id)
        return False
