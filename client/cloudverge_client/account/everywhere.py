"""Asks the metaserver the same question about all spaces and shared folders of a user."""

from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from typing import Final

import trio

from cloudverge_client.account.answers import Grant, Space
from cloudverge_client.account.authserver import Ticket
from cloudverge_client.account.serverapi import People
from cloudverge_protocol.errors import CloudVergeError

AT_ONCE: Final = 4


async def places_of(people: People) -> list[Space | Grant]:
    """The user's spaces, then the folders that others have shared, the oldest first."""
    grants = [each for each in await people.grants() if each.direction == "received"]
    return [*await people.spaces(), *sorted(grants, key=lambda each: each.id)]


async def ask_everywhere[T](
    people: People, places: Sequence[Space | Grant], ask: Callable[[Ticket], Awaitable[T]]
) -> list[T | None]:
    """Call ``ask`` with a ticket for each space or grant. The answer is None where that has failed."""

    async def with_ticket(place: Space | Grant) -> T:
        is_space = isinstance(place, Space)
        return await ask(await (people.ticket(place.id) if is_space else people.ticket("", place.id)))

    return await ask_each(places, with_ticket)


async def ask_each[P, T](places: Sequence[P], ask: Callable[[P], Awaitable[T]]) -> list[T | None]:
    """Call ``ask`` for each place, a few at a time. The answer is None where that has failed."""
    answers: list[T | None] = [None] * len(places)
    waiting = iter(enumerate(places))

    async def work() -> None:
        for number, place in waiting:
            with suppress(CloudVergeError):
                answers[number] = await ask(place)

    async with trio.open_nursery() as nursery:
        for _ in range(AT_ONCE):
            nursery.start_soon(work)
    return answers
