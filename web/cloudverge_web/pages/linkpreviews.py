"""Previews for the visitors of links. They count as no download, so a link with a limit has none."""

from typing import Any

from starlette.requests import Request
from starlette.responses import Response

from cloudverge_protocol.inodes import Inode
from cloudverge_web.pages.previews import preview_of
from cloudverge_web.readable import Readable
from cloudverge_web.thumbnails import Thumbnails, picture
from cloudverge_web.views import row_of
from cloudverge_web.workers import Worker
from cloudverge_wire.linkrules import LIMITED
from cloudverge_wire.mediatypes import type_of


def is_picture(name: bytes | str) -> bool:
    """Pictures keep their small thumbnail in a folder with a limit, or nobody could choose among them."""
    return type_of(name).startswith("image/")


class LinkPreviews:
    """``texts`` runs ``textviewer``."""

    def __init__(self, texts: Worker, thumbnails: Thumbnails) -> None:
        self._texts, self._thumbnails = texts, thumbnails

    async def values(
        self, files: Readable, name: bytes, inode: Inode, raw: str, *, is_limited: bool
    ) -> dict[str, Any]:
        """For ``linkfile.html``. ``raw``: the address that shows the contents."""
        preview = None if is_limited else await preview_of(self._texts, files, inode, name, raw)
        values = {"row": row_of(name, inode), "raw": raw, "preview": preview, "why_not": LIMITED}
        return values | {"missing": await self._thumbnails.missing_for(name)}

    async def thumbnail(
        self, request: Request, files: Readable, name: bytes, inode: Inode, *, is_limited: bool
    ) -> Response:
        """The picture in the size, and of the page, that the request names."""
        if is_limited:
            return picture(await self._thumbnails.get(files, (name,), inode) if is_picture(name) else b"")
        asked = request.query_params
        size, page = (
            int(text) if (text := asked.get(key, "")[:9]).isdecimal() else 0 for key in ("size", "page")
        )
        made = await self._thumbnails.get(files, (name,), inode, size=size, page=page)
        return picture(made, marks_end="end" in asked)
