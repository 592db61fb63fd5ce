"""What ``cv search --contents`` asks of the web server, which alone reads documents: contexts, and the indexing.

The command signs in to the page as a new device. If files wait, it leaves that device to the indexer, which signs it
out when it stops. Otherwise the device ends with the command.
"""

from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Final, NamedTuple
from urllib.parse import quote_from_bytes

import httpx
import msgspec
import trio

from cloudverge_client.account.answers import Grant, Space
from cloudverge_client.account.serverapi import People
from cloudverge_client.account.webpage import signed_in
from cloudverge_protocol.errors import CloudVergeError

DEVICE: Final = "cv search"
CONTEXTS_MAX: Final = 20  # the server reads a whole file for each
CONTEXTS_WITHIN_S: Final = 10.0
WITHIN_S: Final = 20.0  # a frozen web server must not hold back the results for longer


class Document(NamedTuple):
    """A file that contains the words."""

    place: Space | Grant
    path: bytes


@dataclass
class Visit:
    """``contexts``: of the first documents; every second part is a match. ``trouble``: why the visit has failed."""

    contexts: list[list[str]] = field(default_factory=list)
    is_indexing: bool = False
    trouble: str = ""


async def visit_page(people: People, text: str, documents: Sequence[Document], *, indexes: bool) -> Visit:
    """Get the text around the matches, and with ``indexes`` start the indexing. No failure ends the search."""
    visit = Visit()
    if not documents and not indexes:
        return visit
    with trio.move_on_after(WITHIN_S) as patience:
        try:
            async with signed_in(people, DEVICE) as page:
                with trio.move_on_after(CONTEXTS_WITHIN_S):
                    for each in documents[:CONTEXTS_MAX]:
                        visit.contexts.append(await _context(page, each, text))
                if indexes:
                    answer = await page.post("/indexing", headers={"origin": str(page.base_url).rstrip("/")})
                    visit.is_indexing = answer.status_code == httpx.codes.NO_CONTENT
                if visit.is_indexing:
                    page.cookies.clear()  # or the end of this block would sign the indexer's device out
        except CloudVergeError as error:
            visit.trouble = error.message
        except ValueError, LookupError:  # such as the page of a proxy, in the place of our JSON
            visit.trouble = "another server answers at the address of the web page"
    if patience.cancelled_caught:
        visit.trouble = "the web page does not answer"
    return visit


async def _context(page: httpx.AsyncClient, document: Document, text: str) -> list[str]:
    """Empty if the file has gone meanwhile, or cannot be read."""
    place = f"{'g' * isinstance(document.place, Grant)}{document.place.id}"
    answer = await page.get(f"/context/{place}/{quote_from_bytes(document.path)}", params={"words": text})
    try:
        return msgspec.json.decode(answer.content, type=list[str])
    except msgspec.DecodeError:
        return []


async def end_indexing(people: People) -> None:
    """Revoke the device that a search on this device has left to the indexer."""
    with suppress(CloudVergeError):  # this must not prevent a sign-out
        devices = await people.devices()
        own = {each.id for each in devices if each.current}
        for each in devices:
            if each.added_by in own and each.name.startswith(f"{DEVICE} on "):
                await people.revoke_device(each.id)
