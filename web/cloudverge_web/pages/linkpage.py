"""The pages behind a public link to a folder: a list or a gallery, its files, and a zip of it.

    /s/SECRET[/files/PATH]    a folder                   /s/SECRET/thumb/PATH    a thumbnail
    /s/SECRET/raw/PATH        a file: one download       /s/SECRET/zip[/PATH]    a folder: one download

Visitors see only files and folders. If the downloads are limited, they get no pictures larger than thumbnails.
"""

import os
import time
from contextlib import AsyncExitStack
from typing import Final

import trio
from cachetools import TTLCache
from starlette.requests import Request
from starlette.responses import RedirectResponse, Response
from starlette.types import Receive, Scope, Send

from cloudverge_client.account.answers import Listed
from cloudverge_client.api.files import Files, Path
from cloudverge_protocol.errors import CloudVergeError, Code, Denied, Refused, Unavailable
from cloudverge_protocol.inodes import Inode
from cloudverge_web.download import Download
from cloudverge_web.folderlinks import FolderLink, FolderLinks, LinkIdentity, Shown, absent
from cloudverge_web.pages.forms import form_of
from cloudverge_web.pages.listing import listing_of, remember_view
from cloudverge_web.pages.rendering import Pages
from cloudverge_web.spaces import Spaces
from cloudverge_web.thumbnails import SIZES, Thumbnails, picture
from cloudverge_web.views import Crumb, path_in, shown, url_of
from cloudverge_web.visits import basic_of
from cloudverge_web.wholefolders import numbers_by_name
from cloudverge_web.zipstream import Zip
from cloudverge_wire.httpranges import part_of
from cloudverge_wire.limits import Turns
from cloudverge_wire.linkcookie import LIFE_S, LinkCookies

COOKIE: Final = "cv-link"
AT_ONCE: Final = 512
AT_ONCE_EACH: Final = 12  # for each address; further requests wait
PASSWORD_MAX: Final = 1024
BEGUN_MAX: Final = 10_000
RESUMED_WITHIN_S: Final = 12 * 3600.0
PRIVATE: Final = {"x-robots-tag": "noindex, nofollow"}


class LinkPages:
    """An ASGI application for /s. ``is_secure``: browsers reach it by HTTPS."""

    def __init__(
        self, pages: Pages, links: FolderLinks, spaces: Spaces, thumbnails: Thumbnails, *, is_secure: bool
    ) -> None:
        self._pages, self._links, self._spaces, self._thumbnails = pages, links, spaces, thumbnails
        self._cookies, self._is_secure = LinkCookies(os.urandom(32)), is_secure
        self._running, self._turns = trio.CapacityLimiter(AT_ONCE), Turns(AT_ONCE_EACH, trio.Semaphore)
        self._begun: TTLCache[tuple[int, int, str], bool] = TTLCache(BEGUN_MAX, RESUMED_WITHIN_S)

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Answer one request. The folder stays open until the answer is sent."""
        request = Request(scope, receive)
        address = request.client.host if request.client else ""
        async with self._turns.of(address), AsyncExitStack() as stack:
            if not self._running.available_tokens:
                raise Unavailable(
                    Code.UNAVAILABLE, "the server is sending too many files: try again in a moment"
                )
            await stack.enter_async_context(self._running)
            response = await self._answer(request, address, stack)
            response.headers.update(PRIVATE)
            await response(scope, receive, send)

    async def _answer(self, request: Request, address: str, stack: AsyncExitStack) -> Response:
        _, first, *rest = (*path_in(request.scope["raw_path"]), b"")
        secret, area, path = first.decode("latin-1"), rest[0] if rest else b"", tuple(rest[1:-1])
        is_form = request.method == "POST"
        if not is_form and request.method not in ("GET", "HEAD"):
            raise Refused(Code.NOT_FOUND, "a link allows only reading")
        password = (await form_of(request)).text("password") if is_form else basic_of(request)[1]
        password = password or self._cookies.password_in(request.cookies.get(COOKIE, ""), secret, time.time())
        visitor = Shown(
            secret, password if len(password) <= PASSWORD_MAX and password.isprintable() else "", address
        )
        try:
            link = await self._links.open(visitor)
        except Denied:
            return self._ask_password(request, is_page=area in (b"", b"files"))
        if is_form:
            return self._with_cookie(
                RedirectResponse(request.scope["raw_path"].decode("latin-1"), 303), visitor
            )
        try:
            use = self._spaces.use(link.owner, link.place, LinkIdentity(self._links, visitor), link.payer)
            files = await stack.enter_async_context(use)
            await files.check_root()
        except CloudVergeError as error:
            raise error if isinstance(error, Unavailable) else absent() from None
        inode = await files.find(path)
        if inode.is_dir and area in (b"", b"files"):
            return self._with_cookie(await self._folder(request, visitor, link, files, path, inode), visitor)
        return await self._contents(request, visitor, link, files, area, path, inode)

    def _ask_password(self, request: Request, *, is_page: bool) -> Response:
        if request.method == "POST":
            return self._pages.public("linkpassword.html", 403, message="this password is wrong. Try again")
        response = self._pages.public("linkpassword.html", 200 if is_page else 401)
        if (
            not is_page and "sec-fetch-site" not in request.headers
        ):  # a browser would open a window of its own
            response.headers["www-authenticate"] = 'Basic realm="this link"'
        return response

    def _with_cookie(self, response: Response, visitor: Shown) -> Response:
        if visitor.password:
            sealed, path = self._cookies.seal(*visitor[:2], time.time()), f"/s/{visitor.secret}"
            response.set_cookie(COOKIE, sealed, LIFE_S, path=path, secure=self._is_secure, httponly=True)
        return response

    async def _folder(
        self, request: Request, visitor: Shown, link: FolderLink, files: Files, path: Path, folder: Inode
    ) -> Response:
        async def part(offset: int, limit: int) -> Listed:
            return await self._links.meta.page(await self._links.ticket(visitor), folder.ino, offset, limit)

        def url(area: str, names: Path = path) -> str:
            return url_of(f"s/{visitor.secret}", area, names)

        names = [link.name or "Shared folder", *map(shown, path)]
        listing = await listing_of(request, files, folder, url("files"), part, is_public=True)
        page = self._pages.public(
            "linkfolder.html", **listing, here=url("files"), raw=url("raw"), thumbs=url("thumb"), zip=url("zip"),
            crumbs=[Crumb(name, url("files", path[:depth])) for depth, name in enumerate(names)],
            is_limited=link.is_limited,
        )  # fmt: skip
        return remember_view(request, page)

    async def _contents(
        self,
        request: Request,
        visitor: Shown,
        link: FolderLink,
        files: Files,
        area: bytes,
        path: Path,
        inode: Inode,
    ) -> Response:
        if area == b"thumb" and inode.is_file:
            size = SIZES[-1] if "size" in request.query_params and not link.is_limited else 0
            return picture(await self._thumbnails.get(files, path, inode, size=size))
        if not (inode.is_dir if area == b"zip" else area == b"raw" and inode.is_file):
            raise Refused(Code.NOT_FOUND, "there is no such file")
        # A later range continues a download, if this address has begun one. Else it would escape the limit.
        key = link.id, inode.ino, visitor.address
        tag = f'"{(await files.tagged(inode.ino))[1]}"' if inode.is_file else ""
        part = part_of(request.headers, inode.size, tag, for_apps=True)
        if inode.is_file and part.status in (304, 412):
            return Response(status_code=part.status, headers={"etag": tag})
        is_later = inode.is_file and part.start > 0
        if request.method == "GET" and not (is_later and key in self._begun):
            await self._links.open(visitor, is_download=True)
            self._begun[key] = True
        if inode.is_file:
            is_attachment = link.is_limited or "download" in request.query_params
            return Download(files, inode, path[-1], request.headers, is_attachment=is_attachment)
        if request.method != "GET":
            return Response(media_type="application/zip")
        names = await numbers_by_name(files, inode)
        return Zip(
            files, names, inode, path[-1] if path else link.name.encode() or b"files", has_symlinks=False
        )
