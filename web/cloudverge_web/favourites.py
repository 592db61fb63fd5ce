"""The favourites of a user. The page and the apps have the same ones.

Only numbers are stored. Names are looked up for each request, with the rights that the user has then. A favourite
belongs to an item, so it outlasts saves, renames and restores (I39).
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
from cloudverge_web.remembered import FAVOURITES_MAX, Star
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


async def last_known_favourites(visit: Visit, place: Place) -> list[int]:
    """The same without a request to the metaserver. A file that was replaced may still have its earlier inode."""
    return await _stored(visit, place, *await _others_in_space(visit, place))


async def current_favourites(visit: Visit, place: Place) -> list[int]:
    """The marked inodes for a list of favourites, which must be complete. Raises CloudVergeError."""
    notes, people = await visit.remembered.of(visit.who.key), visit.device.people
    stars = [star for star in notes.stars if star.place == place.number]
    old = {present(each) for each in notes.favourites if moment_of(each) == place.number} - {ROOT_INODE}
    if stars or old:
        ticket = await visit.ticket(place)
        inodes = await people.inodes_of(ticket, [*(star.item for star in stars), *old])
        moved = {star: star._replace(ino=inodes.get(star.item, 0)) for star in stars}
        # At the upgrade, each file got the number of its inode as its item.
        converted = {ino: Star(place.number, ino, inodes[ino]) for ino in old if ino in inodes}
        if rest := list(old.difference(converted)):
            successors = await people.successors(ticket, rest)
            now = {ino: successors.get(ino, ino) for ino in rest}
            items = await people.items_of(ticket, list(now.values()))
            converted |= {
                ino: Star(place.number, items[new], new) for ino, new in now.items() if new in items
            }
        await visit.remembered.update_favourites(
            visit.who.key, moved, {at_moment(ino, place.number): star for ino, star in converted.items()}
        )
    return await _stored(visit, place)


async def set_favourite(visit: Visit, place: Place, ino: int, *, is_favourite: bool) -> None:
    """Mark a file or folder, or remove its mark. Raises CloudVergeError."""
    if is_favourite:
        if (await visit.remembered.of(visit.who.key)).count >= FAVOURITES_MAX:
            await _forget_gone(visit)
        items = await visit.device.people.items_of(await visit.ticket(place), [ino])
        await visit.remembered.add_favourite(visit.who.key, at_moment(ino, place.number), items.get(ino))
    else:
        await current_favourites(visit, place)  # the mark may still be on an earlier number
        others = await _others_in_space(visit, place) if ino != ROOT_INODE else []  # each has its own top
        await ask_each(others, lambda each: current_favourites(visit, each))
        await visit.remembered.remove_favourites(
            visit.who.key, {at_moment(ino, each.number) for each in (place, *others)}
        )


async def _others_in_space(visit: Visit, place: Place) -> list[Place]:
    """The user may have marked the same file through one of these."""
    spaces = {
        each: found.space if isinstance(found, Grant) else each.space for each, found in await visit.places()
    }
    return [each for each, space in spaces.items() if each != place and space == spaces.get(place)]


async def _stored(visit: Visit, *places: Place) -> list[int]:
    numbers, wanted = (await visit.remembered.of(visit.who.key)).marked, {each.number for each in places}
    return sorted(present(each) for each in numbers if moment_of(each) in wanted)


async def _forget_gone(visit: Visit) -> None:
    """Only when room is needed, because a deleted file may be restored."""
    notes = await visit.remembered.of(visit.who.key)
    gone = {*notes.marked, *(star._replace(ino=0).number for star in notes.stars)}
    visit.forget_places()
    for place, _ in await visit.places():
        if inos := await current_favourites(visit, place):
            listed = await visit.device.people.inodes(await visit.ticket(place), inos)
            # Apps can mark the top of a place, which no list has.
            gone -= {
                at_moment(ino, place.number) for ino in (ROOT_INODE, *(each.ino for each in listed.files))
            }
    await visit.remembered.remove_favourites(visit.who.key, gone)
