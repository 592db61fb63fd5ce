"""A short help. It is built in, because a server may have no internet, and the manual has no public address."""

from fastapi import APIRouter, Request
from starlette.responses import Response

from cloudverge_web.pages.rendering import Pages
from cloudverge_web.visits import visit_of


def make_help_routes(pages: Pages) -> APIRouter:
    """The route of the help."""
    router = APIRouter()

    @router.get("/help")
    async def look(request: Request) -> Response:
        """The daily tasks, and the keys of the page."""
        return await pages.page(visit_of(request), "help.html")

    return router
