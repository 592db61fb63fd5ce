"""The number of unread notices, which every page shows. No page fails or waits long for it."""

from contextlib import suppress
from typing import Final

import trio
from cachetools import TTLCache

from cloudverge_protocol.errors import CloudVergeError
from cloudverge_web.devices import KNOWN_MAX
from cloudverge_web.visits import FRESH_S, Visit

WITHIN_S: Final = 1.0


class Unread:
    """The counts are as fresh as the spaces beside them."""

    def __init__(self) -> None:
        self._counts: TTLCache[str, int] = TTLCache(KNOWN_MAX, FRESH_S)

    async def of(self, visit: Visit) -> int:
        """0 if auth does not tell."""
        count = self._counts.get(visit.who.key)
        if count is None and not visit.device.is_auth_away:
            with trio.move_on_after(WITHIN_S), suppress(CloudVergeError):
                count = await visit.device.people.mail.count_unread()
            self._counts[visit.who.key] = count or 0
        return count or 0

    def forget(self, visit: Visit) -> None:
        """The next page asks auth."""
        self._counts.pop(visit.who.key, None)
