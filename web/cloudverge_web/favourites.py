"""The favourites of a user. The page and the apps have the same ones.

Only numbers are stored. Names are looked up for each request, with the rights that the user has then. A save by rename
and a restore make a new number, to which the mark moves when it is next read.
"""

from contextlib import suppress
from typing import Final

import trio

from cloudverge_client.account.answers import Grant
from cloudverge_client.account.everywhere import ask_each
from cloudverge_protocol.errors import CloudVergeError
from cloudverge_protocol.ids import ROOT_INODE
from cloudverge_protocol.moments import at_moment, moment_of, present
from cloudverge_web.devices import Place
from cloudverge_web.remembered import FAVOURITES_MAX
from cloudverge_web.visits import Visit

STARS_WAIT_S: Final = 1.0


async def favourites_in(visit: Visit, place: Place) -> frozenset[int]:
    """The inodes that the user has marked in a space or a shared folder, for the stars in a list of files."""
    key, followed = (visit.who.key, place.number), visit.remembered.followed
    seq = next((files.seq for files, each in visit.opened.items() if each == place), None)
    others = await _others_in_space(visit, place)
    if seq is None or followed.get(key) != seq:
        with trio.move_on_after(STARS_WAIT_S), suppress(CloudVergeError):  # the list matters more
            for each in (place, *others):
                await current_favourites(visit, each)
            if seq is not None:
                followed[key] = seq
    elsewhere = frozenset(await _stored(visit, *others)) - {ROOT_INODE}  # each place has its own top
    return elsewhere.union(await _stored(visit, place))


async def current_favourites(visit: Visit, place: Place) -> list[int]:
    """The same for a list of favourites, which must be complete. Raises CloudVergeError."""
    if inos := await _stored(visit, place):
        found = await visit.device.people.successors(await visit.ticket(place), inos)
        numbers: dict[int, int] = {
            at_moment(old, place.number): at_moment(new, place.number) for old, new in found.items()
        }
        await visit.remembered.renumber_favourites(visit.who.key, numbers)
    return await _stored(visit, place)


async def set_favourite(visit: Visit, place: Place, ino: int, *, is_favourite: bool) -> None:
    """Mark a file or folder, or remove its mark. Raises CloudVergeError."""
    if not is_favourite:
        await current_favourites(visit, place)  # the mark may still be on an earlier number
        others = await _others_in_space(visit, place) if ino != ROOT_INODE else []  # each has its own top
        await ask_each(others, lambda each: current_favourites(visit, each))
        await visit.remembered.renumber_favourites(
            visit.who.key, {at_moment(ino, each.number): 0 for each in others}
        )
    elif len((await visit.remembered.of(visit.who.key)).favourites) >= FAVOURITES_MAX:
        await _forget_gone(visit)
    await visit.remembered.set_favourite(
        visit.who.key, at_moment(ino, place.number), is_favourite=is_favourite
    )


async def _others_in_space(visit: Visit, place: Place) -> list[Place]:
    """The user may have marked the same file through one of these."""
    spaces = {
        each: found.space if isinstance(found, Grant) else each.space for each, found in await visit.places()
    }
    return [each for each, space in spaces.items() if each != place and space == spaces.get(place)]


async def _stored(visit: Visit, *places: Place) -> list[int]:
    numbers, wanted = (await visit.remembered.of(visit.who.key)).favourites, {each.number for each in places}
    return sorted(present(each) for each in numbers if moment_of(each) in wanted)


async def _forget_gone(visit: Visit) -> None:
    """Only when room is needed, because a deleted file may be restored."""
    gone = set((await visit.remembered.of(visit.who.key)).favourites)
    visit.forget_places()
    for place, _ in await visit.places():
        if inos := await current_favourites(visit, place):
            listed = await visit.device.people.inodes(await visit.ticket(place), inos)
            # Apps can mark the top of a place, which no list has.
            gone -= {
                at_moment(ino, place.number) for ino in (ROOT_INODE, *(each.ino for each in listed.files))
            }
    await visit.remembered.renumber_favourites(visit.who.key, dict.fromkeys(gone, 0))
