"""The page with the results of a search, from all spaces and shared folders of the user."""

from typing import Final
from urllib.parse import urlencode

from fastapi import APIRouter, Request
from starlette.responses import Response

from cloudverge_client.account.everywhere import ask_everywhere
from cloudverge_protocol.errors import Code, Refused
from cloudverge_protocol.typed import words_of
from cloudverge_web.pages.rendering import Pages
from cloudverge_web.pages.shortlists import Found, rows_of
from cloudverge_web.views import PAGE_ROWS, natural, place_of
from cloudverge_web.visits import visit_of

TEXT_CHARS: Final = 255


def make_search_routes(pages: Pages) -> APIRouter:
    """The search."""
    router = APIRouter()

    @router.get("/search")
    @router.get("/search/{place}")
    async def search(request: Request, place: str = "", name: str = "") -> Response:
        """Files and folders whose name contains each word. Those of ``place`` come first."""
        visit, text, first = visit_of(request), name.strip(), place_of(place) if place else None
        if len(text) > TEXT_CHARS:
            raise Refused(Code.INVALID, f"a search has at most {TEXT_CHARS} characters: use fewer words")
        places = (
            dict(sorted((await visit.shown_places()).items(), key=lambda each: each[0] != first))
            if words_of(text)
            else {}
        )
        names, people = await visit.named_places(), visit.device.people
        answers = await ask_everywhere(
            people, list(places.values()), lambda ticket: people.matches(ticket, text)
        )
        found = [
            Found(each, file, file.mtime_ns / 1e9)
            for each, answer in zip(places, answers, strict=True)
            for file in sorted(
                answer.files if answer else (), key=lambda file: natural(b"/".join(file.names))
            )
        ]
        rows = await rows_of(visit, found[:PAGE_ROWS])
        return await pages.page(
            visit, "search.html", place=first if first in names else None, searched=text, rows=rows,
            origin=f"{request.url.path[1:]}?{urlencode({'name': text})}",
            is_cut=len(found) > len(rows) or any(answer and not answer.is_complete for answer in answers),
            failed=[names.get(each, "") for each, answer in zip(places, answers, strict=True) if answer is None],
        )  # fmt: skip

    return router
