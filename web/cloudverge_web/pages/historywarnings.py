"""The warnings that the history of a space fills the disks or its quota, for the pages of folders and of the trash."""

from contextlib import suppress
from typing import Final

import trio
from cachetools import TTLCache

from cloudverge_protocol.errors import CloudVergeError
from cloudverge_protocol.translation import translated
from cloudverge_web.devices import Place
from cloudverge_web.visits import Visit

KNOWN_MAX: Final = 10_000
FRESH_S: Final = 60.0
WITHIN_S: Final = 1.0


class HistoryWarnings:
    """Asks the metaserver. Only the absence of warnings is cached, so a warning ends as soon as the user has acted."""

    def __init__(self) -> None:
        self._without: TTLCache[tuple[str, Place], bool] = TTLCache(KNOWN_MAX, FRESH_S)

    async def of(self, visit: Visit, place: Place) -> list[str]:
        """The warnings, as translated sentences; none if the metaserver does not tell."""
        key, found = (visit.who.key, place), list[str]()
        if key not in self._without:
            with trio.move_on_after(WITHIN_S), suppress(CloudVergeError):
                found = await visit.device.people.history_warnings(await visit.ticket(place))
            if not found:
                self._without[key] = True
        return [f"{each[:1].upper()}{each[1:]}." for each in map(translated, found)]
