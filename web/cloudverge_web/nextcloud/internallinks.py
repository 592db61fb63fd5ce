"""The "internal links" of apps, which lead to a file's page. Such a link gives no right.

The link has the file's number as its sender sees it (``number_of``). A member and a guest have different numbers for
one file, so the number is translated for the visitor.
"""

from collections.abc import Iterator, Sequence
from typing import Final

from fastapi import APIRouter, Request
from starlette.responses import RedirectResponse, Response

from cloudverge_client.account.answers import Grant, Space
from cloudverge_client.api.files import names_in, unless_gone
from cloudverge_protocol.errors import Code, Refused
from cloudverge_protocol.ids import ROOT_INODE
from cloudverge_protocol.moments import moment_of, present
from cloudverge_web.devices import Place
from cloudverge_web.views import url_of
from cloudverge_web.visits import Visit, visit_of

DIGITS_MAX: Final = 19


def make_internal_link_routes() -> APIRouter:
    """The route for internal links."""
    router = APIRouter()

    @router.get("/index.php/f/{number}")
    async def open_link(request: Request, number: str) -> Response:
        """Go to the page of the file or folder with this number."""
        is_number = number.isdecimal() and len(number) <= DIGITS_MAX
        if is_number and present(int(number)) and (address := await _address(visit_of(request), int(number))):
            return RedirectResponse(address, 303)
        raise Refused(
            Code.NOT_FOUND, "this file was deleted or is not shared with you: ask the sender of the link"
        )

    return router


async def _address(visit: Visit, number: int) -> str:
    people, places = visit.device.people, [each for _, each in await visit.places()]
    for place, ino in _candidates(number, places, visit.device.given):
        with unless_gone():
            path = (await people.places(await visit.ticket(place), [ino])).get(ino)
            if path is not None:
                files = await visit.files(place)
                return url_of("files", place, await files.find_shown(ino, names_in(path)))
    for each in await people.grants(files=True):
        is_same = (Place(each.space).number, each.root) == (moment_of(number), present(number))
        if is_same and (each.kind, each.direction) == ("file", "received"):
            return f"/file/{each.id}"
    return ""


def _candidates(
    number: int, places: Sequence[Space | Grant], given: Sequence[Grant]
) -> Iterator[tuple[Place, int]]:
    """The visitor's places that may have this file, each with the file's inode number there. Pure."""
    origin, ino = moment_of(number), present(number)
    for each in places:
        if Place.of(each).number == origin:
            yield Place.of(each), ino
    # For a guest, the shared folder has the number of a root.
    for each in places:
        is_in_space = isinstance(each, Grant) and Place(each.space).number == origin
        if isinstance(each, Grant) and is_in_space and (ino != ROOT_INODE or each.root == ROOT_INODE):
            yield Place.of(each), ROOT_INODE if ino == each.root else ino
    for grant in given:
        if Place.of(grant).number == origin:
            yield Place(grant.space), grant.root if ino == ROOT_INODE else ino
