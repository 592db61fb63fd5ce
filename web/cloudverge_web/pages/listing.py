"""One page of the list of a folder, in the order and the view that the visitor has chosen."""

from collections.abc import Awaitable, Callable
from typing import Any, Final
from urllib.parse import urlencode

from starlette.requests import Request
from starlette.responses import Response

from cloudverge_client.account.answers import Listed
from cloudverge_client.api.files import Files
from cloudverge_client.pacing import paced
from cloudverge_protocol.inodes import Inode
from cloudverge_web.views import PAGE_ROWS, SORTS, in_order, inode_of, row_of
from cloudverge_web.wholefolders import holding

SORTED_MAX: Final = 2000  # a larger folder is read completely only if the visitor asks for an order
VIEWS: Final = ("list", "grid")
VIEW_COOKIE: Final = "view"
VIEW_KEPT_S: Final = 365 * 24 * 3600

Part = Callable[
    [int, int], Awaitable[Listed]
]  # of the folder, from an offset on, in the order of the metaserver


async def listing_of(
    request: Request, files: Files, folder: Inode, here: str, part: Part, *, is_public: bool = False
) -> dict[str, Any]:
    """The values for ``listing.html``. ``is_public``: only files and folders, and pictures as a gallery."""
    asked = request.query_params
    sort = asked["sort"] if asked.get("sort") in SORTS else "name" if folder.entries <= SORTED_MAX else ""
    is_reversed = "reverse" in asked
    found = []
    if sort:
        async with holding(files, folder):
            found = await in_order(await files.children(folder), sort, is_reversed=is_reversed)
            found = [each async for each in paced(found) if _is_ordinary(each[1])] if is_public else found
    count = len(found) if sort else folder.entries
    pages, wanted = max(1, -(-count // PAGE_ROWS)), asked.get("page", "")[:9]
    number = min(pages, max(1, int(wanted))) if wanted.isdecimal() else 1
    start = (number - 1) * PAGE_ROWS
    shown = found[start : start + PAGE_ROWS]
    if not sort:
        shown = [(each.names[-1], inode_of(each)) for each in (await part(start, PAGE_ROWS)).files]
    rows = [row_of(*each) for each in shown if not is_public or _is_ordinary(each[1])]
    is_gallery = is_public and 2 * sum(row.kind in ("image", "video") for row in rows) > len(rows)
    views = (asked.get("view"), request.cookies.get(VIEW_COOKIE), "grid" if is_gallery else "list")
    view = next(each for each in views if each in VIEWS)
    order = f"{here}?sort={sort}{'&reverse' * is_reversed}&" if sort else f"{here}?"
    return {
        "rows": rows,
        "count": count,
        "page": number,
        "pages": pages,
        "columns": _columns(here, sort, is_reversed=is_reversed),
        "previous": f"{order}page={number - 1}" if number > 1 else "",
        "following": f"{order}page={number + 1}" if number < pages else "",
        "here_in_order": in_same_order(request, here),
        "view": view,
        "other_view": f"{order}page={number}&view={'list' if view == 'grid' else 'grid'}",
    }


def in_same_order(request: Request, url: str) -> str:
    """The address with the order and the page of this request, so that a change keeps the user's place in a list."""
    asked = request.query_params
    kept = urlencode({key: asked[key] for key in ("sort", "reverse", "page") if key in asked})
    return f"{url}{'&' if '?' in url else '?'}{kept}" if kept else url


def remember_view(request: Request, page: Response) -> Response:
    """The page, with a cookie if the visitor has just chosen a view."""
    if (view := request.query_params.get("view", "")) in VIEWS:
        page.set_cookie(VIEW_COOKIE, view, VIEW_KEPT_S, httponly=True)
    return page


def _is_ordinary(inode: Inode) -> bool:
    return inode.is_file or inode.is_dir


def _columns(here: str, sort: str, *, is_reversed: bool) -> list[dict[str, str]]:
    columns = []
    for each, name in zip(SORTS, ("Name", "Size", "Changed"), strict=True):
        is_current = each == sort
        is_ascending = (each == "name") != is_reversed
        columns.append(
            {
                "sort": each,
                "name": name,
                "state": ("ascending" if is_ascending else "descending") if is_current else "",
                "url": f"{here}?sort={each}{'&reverse' if is_current and not is_reversed else ''}",
            }
        )
    return columns
