"""The favourites of a user, which the page and the apps share.

Suppose that Ann makes report.odt a favourite. Her editor then saves it by writing a new file and renaming that over the
old one, so its inode changes. The favourite must stay, so it belongs to the file's item (I39). But lists of files show
inodes. So each favourite is stored as a ``Star``: the place, the item, and the inode that the item had when the
metaserver was last asked. ``current_favourites`` brings these inodes up to date. A favourite is in one of three states:

- present: its item has an inode.
- gone: its item is deleted or out of the user's reach. It is kept, because the file may be restored.
- without an item: it is the top folder of a place, or an earlier release has stored only its inode. The latter kind is
  converted when the favourites are next brought up to date.

Ann may reach one file through two places: as a member of a space, and through a share of one of its folders. A
favourite that she has set in one of them is shown in both.

Only numbers are stored. Names are looked up for each request, with the rights that the user has then. ``at_moment`` and
``moment_of`` have nothing to do with the history here: they pack a place's number and an inode into one number, and
unpack it.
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
    """The inodes of the user's favourites in a place, for the stars in a list of files.

    They are brought up to date first, unless the space has not changed since the last time.
    """
    key, followed = (visit.who.key, place.number), visit.remembered.followed
    seq = next((files.seq for files, each in visit.opened.items() if each == place), None)
    others = await _others_in_space(visit, place)
    if seq is None or followed.get(key) != seq:
        # If the metaserver is slow or fails, show the list of files with outdated stars.
        with trio.move_on_after(STARS_WAIT_S), suppress(CloudVergeError):
            for each in (place, *others):
                await current_favourites(visit, each)
            if seq is not None:
                followed[key] = seq
    # Inode 1 is a different folder in each place, so its star must not carry over to another place.
    elsewhere = frozenset(await _stored(visit, *others)) - {ROOT_INODE}
    return elsewhere.union(await _stored(visit, place))


async def last_known_favourites(visit: Visit, place: Place) -> list[int]:
    """The inodes of the favourites in a place, without a request to the metaserver.

    A file that was replaced may still be listed with its earlier inode.
    """
    return await _stored(visit, place, *await _others_in_space(visit, place))


async def current_favourites(visit: Visit, place: Place) -> list[int]:
    """Bring the favourites that were set in a place up to date, and return their inodes. Raises CloudVergeError."""
    notes, people = await visit.remembered.of(visit.who.key), visit.device.people
    stars = [star for star in notes.stars if star.place == place.number]
    old = {present(each) for each in notes.favourites if moment_of(each) == place.number} - {ROOT_INODE}
    if stars or old:
        ticket = await visit.ticket(place)
        inodes = await people.inodes_of(ticket, [*(star.item for star in stars), *old])
        moved = {star: star._replace(ino=inodes.get(star.item, 0)) for star in stars}
        # Convert the favourites of earlier releases, which have only an inode. The upgrade that introduced items gave
        # each file its inode number as its item, so try that first. For a file that was replaced before that upgrade,
        # ask which inode has taken its place.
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
    """Make a file or folder a favourite, or remove that favourite. Raises CloudVergeError."""
    if is_favourite:
        if (await visit.remembered.of(visit.who.key)).count >= FAVOURITES_MAX:
            await _forget_gone(visit)
        items = await visit.device.people.items_of(await visit.ticket(place), [ino])
        await visit.remembered.add_favourite(visit.who.key, at_moment(ino, place.number), items.get(ino))
    else:
        # Update the inodes first: the favourite may still be stored with an earlier inode of this file.
        await current_favourites(visit, place)
        # Remove it in the other places of this space, too, except for inode 1, which is a different folder in each.
        others = await _others_in_space(visit, place) if ino != ROOT_INODE else []
        await ask_each(others, lambda each: current_favourites(visit, each))
        await visit.remembered.remove_favourites(
            visit.who.key, {at_moment(ino, each.number) for each in (place, *others)}
        )


async def _others_in_space(visit: Visit, place: Place) -> list[Place]:
    """The user's other places in the same space, through which the same file can have been made a favourite."""
    spaces = {
        each: found.space if isinstance(found, Grant) else each.space for each, found in await visit.places()
    }
    return [each for each, space in spaces.items() if each != place and space == spaces.get(place)]


async def _stored(visit: Visit, *places: Place) -> list[int]:
    numbers, wanted = (await visit.remembered.of(visit.who.key)).marked, {each.number for each in places}
    return sorted(present(each) for each in numbers if moment_of(each) in wanted)


async def _forget_gone(visit: Visit) -> None:
    """Remove the favourites whose files are gone.

    Call this only when the user has reached ``FAVOURITES_MAX``, because a deleted file may still be restored.
    """
    notes = await visit.remembered.of(visit.who.key)
    gone = {*notes.marked, *(star._replace(ino=0).number for star in notes.stars)}
    visit.forget_places()
    for place, _ in await visit.places():
        if inos := await current_favourites(visit, place):
            listed = await visit.device.people.inodes(await visit.ticket(place), inos)
            # Apps can make the top folder of a place a favourite. The metaserver never lists it, but it is not gone.
            gone -= {
                at_moment(ino, place.number) for ino in (ROOT_INODE, *(each.ino for each in listed.files))
            }
    await visit.remembered.remove_favourites(visit.who.key, gone)
