"""Shows folders and files, and sends their contents."""

import os
from typing import Annotated, Any, Final

import trio
from fastapi import APIRouter, Query, Request
from markdown_it import MarkdownIt
from starlette.responses import RedirectResponse, Response

from cloudverge_client.api.files import Files, Path, names_in, text_of, unless_gone
from cloudverge_client.words.pendingwork import size_in_words
from cloudverge_protocol.errors import Code, Refused
from cloudverge_protocol.inodes import Inode
from cloudverge_web.devices import Place
from cloudverge_web.download import Download, is_shown, type_of
from cloudverge_web.pages.past import versions_of
from cloudverge_web.pages.rendering import Pages
from cloudverge_web.pages.sharing import sharing_of
from cloudverge_web.thumbnails import Thumbnails, picture
from cloudverge_web.views import PAGE_ROWS, SORTS, crumbs, in_order, place_of, row_of, shown, url_of, where
from cloudverge_web.visits import Visit, visit_of
from cloudverge_web.zipstream import Zip

TEXT_BYTES: Final = 256 * 1024
MARKDOWN_CHARS: Final = 64 * 1024  # longer files are shown as text
CELLS_MAX: Final = 20_000
NEIGHBOURS_MAX: Final = 5000
PNG_MAX: Final = 256
TEXT_TYPES: Final = ("application/json", "application/xml", "application/x-sh", "application/javascript",
                     "application/toml", "application/x-yaml", "application/sql")  # fmt: skip


class Browser:
    """Makes the pages of folders and files."""

    def __init__(self, pages: Pages) -> None:
        self._pages = pages

    async def show(
        self,
        request: Request,
        place: Place,
        path: Path,
        *,
        message: str = "",
        status: int = 200,
        link: str = "",
        has_details: bool = False,
    ) -> Response:
        """The page of a folder or file. ``message``: why a change was refused; ``link``: a new link to it."""
        visit = visit_of(request)
        files = await visit.files(place)
        inode = await files.find(path)
        common = {
            "crumbs": crumbs(place, await visit.name_of(place), path),
            "message": message,
            "note": request.query_params.get("note", ""),
            "may_write": not files.session.read_only,
            "here": url_of("files", place, path),
            "link": link,
            "watch": "" if link else watch_url(place, files),  # a new page would not show the link again
            "zip": url_of("zip", place, path) if inode.is_dir else "",
        }
        if inode.is_dir and not (has_details or "details" in request.query_params):
            return await self._folder(request, files, inode, common, place, path, status)
        return await self._file(visit, files, inode, common, place, path, status)

    async def _folder(
        self, request: Request, files: Files, inode: Inode, common: dict[str, Any], place: Place, path: Path,
        status: int,
    ) -> Response:  # fmt: skip
        asked = request.query_params
        sort = asked.get("sort", "name") if asked.get("sort") in SORTS else "name"
        is_reversed = "reverse" in asked
        found = in_order(await files.children(inode), sort, is_reversed=is_reversed)
        pages = max(1, -(-len(found) // PAGE_ROWS))
        number = min(pages, max(1, int(asked["page"]))) if asked.get("page", "").isdecimal() else 1
        order = f"sort={sort}{'&reverse' if is_reversed else ''}"
        here = common["here"]
        rows = [row_of(*each) for each in found[(number - 1) * PAGE_ROWS : number * PAGE_ROWS]]
        return await self._pages.page(
            visit_of(request), "folder.html", status, place=place, **common,
            rows=rows, count=len(found), page=number, pages=pages,
            columns=_columns(here, sort, is_reversed=is_reversed),
            previous=f"{here}?{order}&page={number - 1}" if number > 1 else "",
            following=f"{here}?{order}&page={number + 1}" if number < pages else "",
            upload=url_of("upload", place, path),
            thumbs=url_of("thumb", place, path),
            usage=_usage(files),
            trash="" if path or files.session.confined else f"/trash/{place}",
        )  # fmt: skip

    async def _file(
        self, visit: Visit, files: Files, inode: Inode, common: dict[str, Any], place: Place, path: Path,
        status: int,
    ) -> Response:  # fmt: skip
        name = path[-1] if path else b""
        preview, text, is_cut = await _preview(files, inode, name)
        return await self._pages.page(
            visit, "file.html", status, place=place, **common, row=row_of(name, inode), raw=url_of("raw", place,
            path), preview=preview, text=text, is_cut=is_cut, folder=shown(os.fsencode(text_of(path[:-1]))),
            versions=await versions_of(files, path) if inode.is_file else [], is_folder=inode.is_dir, beside=await
            _beside(files, place, path) if inode.is_file else (), sharing=await sharing_of(visit.device.people,
            visit.who.user, place, files, path), log=url_of("log", place, path),
        )  # fmt: skip

    async def search(self, visit: Visit, place: Place, text: str) -> Response:
        """The page with the files and folders whose name contains ``text``."""
        files, people = await visit.files(place), visit.device.people
        ticket = await people.ticket(place.space or "", place.grant or None)
        found = await people.search(ticket, text) if text else {}
        rows = []
        for ino, path in sorted(found.items(), key=lambda each: each[1])[:PAGE_ROWS]:
            with unless_gone():
                names = await files.find_shown(ino, names_in(path))
                inode = await files.fs.getattr(ino)
                rows.append((url_of("files", place, names), path, row_of(names[-1], inode)))
        return await self._pages.page(
            visit, "search.html", place=place, text=text, rows=rows, is_cut=len(found) > len(rows),
            crumbs=crumbs(place, await visit.name_of(place), ()),
        )  # fmt: skip


async def _beside(files: Files, place: Place, path: Path) -> list[tuple[str, str, str]]:
    """The files before and after this one in its folder: relation, address and name."""
    folder = await files.find(path[:-1])
    if folder.entries > NEIGHBOURS_MAX:
        return []
    ordered = in_order(await files.children(folder), "name", is_reversed=False)
    names = [name for name, each in ordered if not each.is_dir]
    at = names.index(path[-1]) if path[-1] in names else 0
    pairs = (("prev", at - 1), ("next", at + 1))
    return [
        (relation, url_of("files", place, (*path[:-1], names[number])), shown(names[number]))
        for relation, number in pairs
        if 0 <= number < len(names)
    ]


def _usage(files: Files) -> str:
    """How much of the quota is used."""
    session = files.session
    used = f"{size_in_words(session.used_bytes)} used"
    return f"{used} of {size_in_words(session.quota_bytes)}" if session.quota_bytes else used


def watch_url(place: Place, files: Files) -> str:
    """The address at which a page learns whether it is outdated."""
    return f"/watch/{place}?seq={files.session.seq_now}"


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


async def _preview(files: Files, inode: Inode, name: bytes) -> tuple[str, str, bool]:
    """How to show a file, its text, and whether that is only the beginning."""
    kind = type_of(name)
    if not inode.is_file or not inode.size:
        return "", "", False
    if is_shown(kind) and kind != "text/plain":
        return ("pdf" if kind == "application/pdf" else kind.partition("/")[0]), "", False
    async with files.opened(inode) as fh:
        data = await files.fs.read(fh, 0, TEXT_BYTES)
    if b"\0" in data or not (kind.startswith("text/") or kind in TEXT_TYPES or _is_text(data)):
        return "", "", False
    text, is_cut = data.decode(errors="replace"), inode.size > len(data)
    if name.lower().endswith((b".md", b".markdown")) and len(text) <= MARKDOWN_CHARS:
        return "markdown", await trio.to_thread.run_sync(_markdown, text), is_cut
    return "text", text, is_cut


def _markdown(text: str) -> str:
    """The text in HTML. Tables grow with the square of their text, so those that are too large stay text."""
    parser, lines = MarkdownIt("commonmark", {"html": False}), text.split("\n")
    if len(lines) * max(line.count("|") for line in lines) <= CELLS_MAX:
        parser.enable("table")
    return str(parser.render(text))


def _is_text(data: bytes) -> bool:
    try:
        data[:-4].decode()
    except UnicodeDecodeError:
        return False
    return True


def make_browse_routes(browser: Browser, thumbnails: Thumbnails) -> APIRouter:
    """Routes for looking at files."""
    router = APIRouter()
    _add_contents(router)

    @router.get("/")
    async def home(request: Request) -> Response:
        """The first space of the user."""
        places = await visit_of(request).places()
        if not places:
            raise Refused(
                Code.NOT_FOUND, "you have no space yet: ask for one, or create it with cv space create"
            )
        return RedirectResponse(f"/files/{places[0][0]}", 303)

    @router.get("/files/{place}")
    @router.get("/files/{place}/{path:path}")
    async def look(request: Request) -> Response:
        """A folder or file."""
        return await browser.show(request, *where(request.scope["raw_path"]))

    @router.get("/thumb/{place}/{path:path}")
    async def thumb(request: Request, png: Annotated[int, Query(ge=0, le=PNG_MAX)] = 0) -> Response:
        """A small picture of a picture; ``png``: the longest side of one in PNG."""
        place, path = where(request.scope["raw_path"])
        files = await visit_of(request).files(place)
        return picture(await thumbnails.get(files, path, await files.find(path), png))

    @router.get("/search/{place}")
    async def search(request: Request, place: str, name: str = "") -> Response:
        """Files and folders by a part of their name."""
        return await browser.search(visit_of(request), place_of(place), name.strip())

    @router.get("/watch/{place}")
    async def watch(request: Request, place: str, seq: int) -> Response:
        """Whether the space has changed since ``seq``: status 200, else 204. The page asks regularly."""
        files = await visit_of(request).files(place_of(place))
        return Response(status_code=204 if files.session.seq_now == seq else 200)

    return router


def _add_contents(router: APIRouter) -> None:
    @router.api_route("/raw/{place}/{path:path}", methods=["GET", "HEAD"])
    async def raw(request: Request, download: str | None = None, item: int = 0) -> Response:
        """The contents of a file, or of its earlier version ``item``."""
        place, path = where(request.scope["raw_path"])
        files = await visit_of(request).files(place)
        inode = await (files.fs.getattr(item) if item else files.find(path))
        if not inode.is_file:
            raise Refused(Code.NOT_FOUND, "this is not a file")
        return Download(files, inode, path[-1], request.headers, is_attachment=download is not None)

    @router.get("/zip/{place}")
    @router.get("/zip/{place}/{path:path}")
    async def whole(request: Request) -> Response:
        """A folder with all that is in it, as one zip file."""
        place, path = where(request.scope["raw_path"])
        files = await visit_of(request).files(place)
        name = path[-1] if path else (await visit_of(request).name_of(place)).encode()
        folder = await files.find_folder(path)
        return Zip(files, [each for each, _ in await files.children(folder)], folder, name)
