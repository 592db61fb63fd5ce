"""The page behind a link for uploads. It shows no files, only what the visitor adds now."""

from fastapi import APIRouter, Request
from starlette.responses import Response

from cloudverge_web.pages.rendering import Pages
from cloudverge_web.spaces import Spaces
from cloudverge_web.tus import Target, Uploads, add_upload_routes
from cloudverge_web.uploadlinks import UploadLinks


def make_upload_link_routes(
    pages: Pages, upload_links: UploadLinks, spaces: Spaces, uploads: Uploads
) -> APIRouter:
    """Routes that need no account."""
    router = APIRouter()

    async def target(request: Request) -> Target:
        link = await upload_links.find(request.path_params["code"])
        identity = upload_links.identity(link)
        return Target(
            link.owner, lambda: spaces.use(link.owner, link.place, identity, link.payer or link.by), (),
            f"/add/{request.path_params['code']}", may_replace=False,
        )  # fmt: skip

    @router.get("/add/{code}")
    async def show(request: Request, code: str) -> Response:
        """The page."""
        link = await upload_links.find(code)
        async with spaces.use(
            link.owner, link.place, upload_links.identity(link), link.payer or link.by
        ):  # else the link has ended
            return pages.public("uploadlink.html", name=link.name, by=link.by, upload=f"/add/{code}/upload")

    add_upload_routes(router, uploads, ("/add/{code}/upload",), "/add/{code}/uploads", target)
    return router
