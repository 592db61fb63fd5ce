"""Asks the metaserver the same question about all spaces and shared folders of a user."""

from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from typing import Final

import trio

from cloudverge_client.account.answers import Grant, Listed, Space
from cloudverge_client.account.authserver import Ticket
from cloudverge_client.account.serverapi import People
from cloudverge_protocol.errors import CloudVergeError

AT_ONCE: Final = 4


async def places_of(people: People) -> list[Space | Grant]:
    """The user's spaces, then the folders that others have shared, the oldest first."""
    grants = [each for each in await people.grants() if each.direction == "received"]
    return [*await people.spaces(), *sorted(grants, key=lambda each: each.id)]


async def ask_everywhere(
    people: People, places: Sequence[Space | Grant], ask: Callable[[Ticket], Awaitable[Listed]]
) -> list[Listed | None]:
    """The answer for each place; None where it has failed."""
    answers: list[Listed | None] = [None] * len(places)
    waiting = iter(enumerate(places))

    async def work() -> None:
        for number, place in waiting:
            with suppress(CloudVergeError):
                is_space = isinstance(place, Space)
                ticket = await (people.ticket(place.id) if is_space else people.ticket("", place.id))
                answers[number] = await ask(ticket)

    async with trio.open_nursery() as nursery:
        for _ in range(AT_ONCE):
            nursery.start_soon(work)
    return answers
