"""The trash, and earlier versions of files."""

import os
from typing import Any, Final

from fastapi import APIRouter, Request
from starlette.responses import RedirectResponse, Response

from cloudverge_client.api.files import Files, Path, text_of
from cloudverge_client.words.pendingwork import size_in_words
from cloudverge_protocol.errors import CloudVergeError, Code, Refused
from cloudverge_web.pages.forms import form_of
from cloudverge_web.pages.rendering import Pages
from cloudverge_web.views import Crumb, place_of, time_of
from cloudverge_web.visits import visit_of

LISTED_MAX: Final = 500


def item_key(deleted: dict[str, Any]) -> str:
    """An item of the trash, for addresses and forms: its path in hex digits, and its number."""
    return f"{os.fsencode(deleted['path']).hex()}.{deleted['item']}"


def item_in(key: str) -> dict[str, Any]:
    """The item with this key, for ``Past.restore``. Raises Refused."""
    path, _, number = key.partition(".")
    try:
        return {"path": os.fsdecode(bytes.fromhex(path)), "item": int(number)}
    except ValueError:
        raise Refused(Code.NOT_FOUND, "this file is not in the trash") from None


async def versions_of(files: Files, path: Path) -> list[dict[str, Any]]:
    """The versions of a file, the newest first. The list is empty if there are no earlier ones."""
    if files.session.confined:
        return []
    try:
        found = await files.past.versions(text_of(path))
    except CloudVergeError:  # members who may only read do not see the past
        return []
    shown = [
        {
            "time": time_of(each["at"]),
            "item": each["item"],
            "size": size_in_words(each["size"]),
            "by": " on ".join(part for part in (each["user"], each["device"]) if part),
            "is_current": each["is_current"],
        }
        for each in found
    ]
    return [] if all(each["is_current"] for each in shown) else shown


def make_trash_routes(pages: Pages) -> APIRouter:
    """The trash of a space."""
    router = APIRouter()

    @router.get("/trash/{place}")
    async def trash(request: Request, place: str) -> Response:
        """The deleted files and folders that are still kept."""
        visit, here = visit_of(request), place_of(place)
        files = await visit.files(here)
        deleted, is_complete = await files.past.trash()
        rows = [
            {
                "path": each["path"].encode(errors="surrogateescape").decode(errors="replace"),
                "key": item_key(each),
                "kind": each["kind"],
                "size": size_in_words(each["size"]) if each["kind"] == "file" else "",
                "time": time_of(each["at"]),
                "by": each["user"],
            }
            for each in deleted[:LISTED_MAX]
        ]
        return await pages.page(
            visit, "trash.html", place=here, rows=rows, crumbs=[Crumb("Files", f"/files/{here}"), Crumb("Trash", "")],
            is_complete=is_complete and len(deleted) <= LISTED_MAX,
            may_write=not files.session.read_only, watch="",
            note=request.query_params.get("note", ""),
        )  # fmt: skip

    @router.post("/trash/{place}")
    async def restore(request: Request, place: str) -> Response:
        """Bring a file or folder back."""
        files = await visit_of(request).files(place_of(place))
        await files.past.restore(**item_in((await form_of(request)).text("item")))
        return RedirectResponse(f"/trash/{place}?note=restored", 303)

    return router
