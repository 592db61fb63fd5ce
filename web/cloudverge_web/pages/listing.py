"""One page of the list of a folder, in the order and the view that the visitor has chosen."""

import re
import zlib
from collections.abc import Awaitable, Callable
from typing import Any, Final
from urllib.parse import unquote, urlencode

from starlette.requests import Request
from starlette.responses import Response

from cloudverge_client.account.answers import Listed
from cloudverge_client.api.files import Files
from cloudverge_client.pacing import paced
from cloudverge_protocol.inodes import Inode
from cloudverge_protocol.translation import _
from cloudverge_web.views import PAGE_ROWS, SORTS, in_order, inode_of, is_system_file, row_of
from cloudverge_web.wholefolders import holding

SORTED_MAX: Final = 2000  # a larger folder is read completely only if the visitor asks for an order
VIEWS: Final = ("list", "grid")
VIEW_COOKIE: Final = "view"  # such as "1a2b3c4d-grid.5e6f7a8b-list": the newest choices, by folder
VIEWS_MAX: Final = 64
SYSTEM_COOKIE: Final = "system"
VIEW_KEPT_S: Final = 365 * 24 * 3600

Part = Callable[
    [int, int], Awaitable[Listed]
]  # of the folder, from an offset on, in the order of the metaserver


async def listing_of(
    request: Request, files: Files, folder: Inode, here: str, part: Part, *, is_public: bool = False,
    is_top: bool = False,
) -> dict[str, Any]:  # fmt: skip
    """The values for ``listing.html``. ``is_public``: only files and folders. ``is_top``: of a space."""
    asked = request.query_params
    sort = asked["sort"] if asked.get("sort") in SORTS else "name" if folder.entries <= SORTED_MAX else ""
    is_reversed = "reverse" in asked
    shows_system = asked.get("system", request.cookies.get(SYSTEM_COOKIE)) == "show"
    found, system_files = list[tuple[bytes, Inode]](), 0
    if sort:
        async with holding(files, folder):
            found = await in_order(await files.children(folder), sort, is_reversed=is_reversed)
            found, system_files = await _visible(found, is_public=is_public, shows_system=shows_system)
    count = len(found) if sort else folder.entries
    pages, wanted = max(1, -(-count // PAGE_ROWS)), asked.get("page", "")[:9]
    number = min(pages, max(1, int(wanted))) if wanted.isdecimal() else 1
    start = (number - 1) * PAGE_ROWS
    shown = found[start : start + PAGE_ROWS]
    if not sort:
        shown = [(each.names[-1], inode_of(each)) for each in (await part(start, PAGE_ROWS)).files]
        shown, system_files = await _visible(shown, is_public=is_public, shows_system=shows_system)
    rows = [row_of(*each) for each in shown]
    # The top of a space gets all kinds of files, so a first photo must not turn it into a gallery.
    is_gallery = not is_top and 2 * sum(row.kind in ("image", "video") for row in rows) > len(rows)
    views = (
        asked.get("view"),
        _chosen_views(request).get(_folder_key(unquote(here))),
        "grid" if is_gallery else "list",
    )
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
        "entries": folder.entries,
        "system_files": system_files,
        "shows_system": shows_system,
        "other_system": f"{order}page={number}&system={'hide' if shows_system else 'show'}",
        "other_view": f"{order}page={number}&view={'list' if view == 'grid' else 'grid'}",
    }


def in_same_order(request: Request, url: str) -> str:
    """The address with the order and the page of this request, so that a change keeps the user's place in a list."""
    asked = request.query_params
    kept = urlencode({key: asked[key] for key in ("sort", "reverse", "page") if key in asked})
    return f"{url}{'&' if '?' in url else '?'}{kept}" if kept else url


def remember_view(request: Request, page: Response) -> Response:
    """The page, with a cookie if the visitor has just chosen a view, or whether to see system files."""
    if (view := request.query_params.get("view", "")) in VIEWS:
        key = _folder_key(request.scope["path"])
        others = [each for each in _chosen_views(request).items() if each[0] != key]
        newest = [(key, view), *others][:VIEWS_MAX]
        page.set_cookie(VIEW_COOKIE, ".".join(map("-".join, newest)), VIEW_KEPT_S, httponly=True)
    if (system := request.query_params.get("system", "")) in ("show", "hide"):
        page.set_cookie(SYSTEM_COOKIE, system, VIEW_KEPT_S, httponly=True)
    return page


def _folder_key(path: str) -> str:
    return f"{zlib.crc32(path.rstrip('/').encode(errors='replace')):08x}"


def _chosen_views(request: Request) -> dict[str, str]:
    return dict(re.findall(r"([0-9a-f]{8})-(list|grid)", request.cookies.get(VIEW_COOKIE, "")))


async def _visible(
    found: list[tuple[bytes, Inode]], *, is_public: bool, shows_system: bool
) -> tuple[list[tuple[bytes, Inode]], int]:
    """The items to list, and the number of system files, whether they are listed or not."""
    visible, system_files = [], 0
    async for name, inode in paced(found):
        is_system = is_system_file(name, inode)
        system_files += is_system
        if (shows_system or not is_system) and (not is_public or inode.is_file or inode.is_dir):
            visible.append((name, inode))
    return visible, system_files


def _columns(here: str, sort: str, *, is_reversed: bool) -> list[dict[str, str]]:
    columns = []
    for each, name in zip(SORTS, (_("Name"), _("Size"), _("Changed")), strict=True):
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
