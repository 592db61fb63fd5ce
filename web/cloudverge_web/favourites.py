"""The favourites of a user. The page and the apps have the same ones.

Only numbers are stored. Names are looked up for each request, with the rights that the user has then.
"""

from cloudverge_protocol.moments import at_moment, moment_of, present
from cloudverge_web.devices import Place
from cloudverge_web.visits import Visit


async def favourites_in(visit: Visit, place: Place) -> frozenset[int]:
    """The inodes that the user has marked in a space or a shared folder."""
    numbers = (await visit.remembered.of(visit.who.key)).favourites
    return frozenset(present(each) for each in numbers if moment_of(each) == place.number)


async def set_favourite(visit: Visit, place: Place, ino: int, *, is_favourite: bool) -> None:
    """Mark a file or folder, or remove its mark. Raises Refused."""
    await visit.remembered.set_favourite(
        visit.who.key, at_moment(ino, place.number), is_favourite=is_favourite
    )
