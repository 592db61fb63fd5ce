"""Resumable uploads by the tus protocol 1.0 (https://tus.io), which the page uses.

An upload that is interrupted continues where it stopped. ``Upload-Offset`` counts only bytes that this process has; if
the process ends, the upload does not exist any more, and the browser starts it again.

The metadata ``if_exists`` says what happens if the name is taken: ``replace`` (the default), ``keep-both``, or
``refuse`` with status 412, after which the page asks the user.
"""

import base64
import binascii
import re
import secrets
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import AbstractAsyncContextManager, AsyncExitStack, suppress
from dataclasses import dataclass, field
from typing import Final

import trio
from fastapi import APIRouter, Request
from starlette.requests import ClientDisconnect
from starlette.responses import Response

from cloudverge_client.api.files import Files, Path, checked_name, unless_gone
from cloudverge_client.api.upload import NewFile, name_taken
from cloudverge_protocol.errors import Code, NoRoom, Refused
from cloudverge_protocol.ids import FILE_BYTES_MAX
from cloudverge_web.devices import Place
from cloudverge_web.spaces import Spaces
from cloudverge_web.views import DEPTH_MAX, where
from cloudverge_web.visits import pieces_of, visit_of

VERSION: Final = {"tus-resumable": "1.0.0"}
UNFINISHED_MAX: Final = 50  # for each user
EXPIRY_S: Final = 3600.0  # until then, the bytes of a broken upload count for the quota
DONE_S: Final = 600.0
CHOICES: Final = (b"replace", b"keep-both", b"refuse")
MILLISECONDS: Final = re.compile(rb"-?[0-8]?[0-9]{1,12}")  # as far as nanoseconds fit into 64 bits
BODY_TYPE: Final = "application/offset+octet-stream"


@dataclass(frozen=True)
class Target:
    """Where an upload goes. ``owner``: who may continue it; ``base``: the beginning of its address."""

    owner: str
    open: Callable[[], AbstractAsyncContextManager[Files]]
    path: Path
    base: str = ""
    may_replace: bool = True


@dataclass
class Upload:
    """One unfinished upload. ``stack`` keeps its space open; ``scope`` is of the request that is sending bytes."""

    target: Target
    file: NewFile
    length: int
    name: bytes
    mtime_ns: int | None
    stack: AsyncExitStack
    touched_s: float
    lock: trio.Lock = field(default_factory=trio.Lock)
    scope: trio.CancelScope | None = None
    is_done: bool = False  # remembered for a browser that did not get the last answer
    if_exists: bytes = b"replace"
    folder: tuple[Files, Path] | None = None
    is_cut: bool = False  # a connection was lost


def metadata_of(header: str) -> dict[str, bytes]:
    """The values in Upload-Metadata."""
    found = {}
    for pair in header.split(","):
        key, _, encoded = pair.strip().partition(" ")
        try:
            found[key] = base64.b64decode(encoded, validate=True)
        except binascii.Error:
            raise Refused(Code.INVALID, f"the value of {key} in Upload-Metadata is not base64") from None
    return found


def length_of(headers: Mapping[str, str], name: str) -> int:
    """A number of bytes in a header. Raises Refused."""
    text = headers.get(name, "")
    if not text.isdecimal() or not text.isascii() or int(text) > FILE_BYTES_MAX:
        raise Refused(Code.INVALID, f"{name} is missing or too large")
    return int(text)


class WrongOffset(Exception):
    """The client is wrong about the number of bytes that have arrived."""


class Uploads:
    """All unfinished uploads."""

    def __init__(self) -> None:
        self._held: dict[str, Upload] = {}

    async def begin(self, headers: Mapping[str, str], target: Target) -> tuple[str, Upload]:
        """A new upload. Folders in the metadata are made."""
        told, length = metadata_of(headers.get("upload-metadata", "")), length_of(headers, "upload-length")
        relative = told.get("path") or told.get("filename", b"")
        *above, name = [checked_name(each) for each in relative.split(b"/")]
        if len(target.path) + len(above) >= DEPTH_MAX:  # nobody could open or delete them on the page
            raise Refused(Code.INVALID, "there are too many folders in this path")
        if_exists = told.get("if_exists", b"replace") if target.may_replace else b"keep-both"
        if if_exists not in CHOICES:
            raise Refused(Code.INVALID, "if_exists must be replace, keep-both or refuse")
        self._check_number(target.owner)
        async with AsyncExitStack() as stack:
            files = await stack.enter_async_context(target.open())
            rights = files.session
            if rights.quota_bytes and rights.used_bytes + length > rights.quota_bytes:
                raise NoRoom(
                    Code.QUOTA, "this file does not fit: delete something, or ask for a larger quota"
                )
            folder = await files.find_folder(target.path)
            for each in above:
                folder = await files.make_folder(folder, each, may_exist=True)
            # A browser that is still sending would not get this answer.
            if if_exists == b"refuse" and headers.get("content-type") != BODY_TYPE:
                with unless_gone():
                    await files.fs.lookup(folder.ino, name)
                    raise name_taken(name)
            mtime = told.get("mtime_ms", b"")
            upload = Upload(
                target, await NewFile.begin(files, folder), length, name,
                int(mtime) * 10**6 if MILLISECONDS.fullmatch(mtime) else None, stack.pop_all(), trio.current_time(),
                if_exists=if_exists, folder=(files, (*target.path, *above)),
            )  # fmt: skip
        key = secrets.token_urlsafe(18)
        self._held[key] = upload
        return key, upload

    async def expire(self) -> None:
        """End uploads that were given up."""
        now = trio.current_time()
        for key, upload in list(self._held.items()):
            if now > upload.touched_s + (DONE_S if upload.is_done else EXPIRY_S):
                await self.end(key, upload)

    def _check_number(self, owner: str) -> None:
        own = [
            upload for upload in self._held.values() if upload.target.owner == owner and not upload.is_done
        ]
        if len(own) >= UNFINISHED_MAX:
            raise Refused(Code.BUSY, "too many uploads at once: wait until some have ended")

    def find(self, owner: str, key: str) -> Upload:
        """An upload of this owner."""
        upload = self._held.get(key)
        if upload is None or upload.target.owner != owner or (upload.file.is_lost and not upload.is_done):
            raise Refused(Code.NOT_FOUND, "there is no such upload")
        return upload

    async def end(self, key: str, upload: Upload) -> None:
        """Forget an upload. If its file has no name yet, that is deleted."""
        if self._held.pop(key, None) is not None:
            await upload.file.close()
            await upload.stack.aclose()

    async def receive(self, request: Request, key: str, upload: Upload, offset: int) -> None:
        """Take the bytes of one request, and finish the file with the last one. Raises WrongOffset."""
        async with upload.lock:
            if offset != upload.file.size:
                raise WrongOffset(upload.file.size)
            try:
                await self._take(request, upload)
            except (Refused, NoRoom):  # trying again does not help
                await self.end(key, upload)
                raise
            if upload.file.size == upload.length and not upload.is_done:
                try:
                    await self._finish(upload)
                except BaseException:  # the browser must not take the number of bytes for success
                    await self.end(key, upload)
                    raise
                upload.is_done = True
                await upload.stack.aclose()

    async def receive_first(self, request: Request, key: str, upload: Upload) -> None:
        """The same for the request that begins an upload."""
        is_answered = False
        try:
            await self.receive(request, key, upload, 0)
            is_answered = not upload.is_cut
        finally:
            if not is_answered:  # the client does not know the address, and cannot go on
                await self.end(key, upload)

    async def _finish(self, upload: Upload) -> None:
        if upload.folder is not None:
            files, path = upload.folder
            await upload.file.store()
            with suppress(Refused):  # if no other folder has taken the path, the file follows the renamed one
                upload.file.belong_to(files, await files.find_folder(path))
        await upload.file.finish(
            upload.name,
            upload.mtime_ns,
            may_replace=upload.target.may_replace and upload.if_exists != b"keep-both",
            must_be_new=upload.if_exists == b"refuse",
        )

    async def _take(self, request: Request, upload: Upload) -> None:
        with trio.CancelScope() as upload.scope:
            try:
                async for piece in pieces_of(request):
                    if upload.file.received + len(piece) > upload.length:
                        raise Refused(Code.INVALID, "more bytes than announced")
                    await upload.file.write(piece)
                    upload.touched_s = trio.current_time()
            except ClientDisconnect:
                upload.is_cut = True
        upload.scope = None
        await upload.file.settle()

    async def offset(self, key: str, upload: Upload) -> int:
        """The bytes so far. A connection that is still open, but was given up by the browser, ends."""
        if upload.scope is not None:
            upload.scope.cancel()
        async with upload.lock:
            self.find(upload.target.owner, key)  # it may have failed with its last byte
            return upload.file.size


def make_upload_routes(uploads: Uploads, spaces: Spaces) -> APIRouter:
    """Uploads of signed-in users."""
    router = APIRouter()

    async def target(request: Request) -> Target:
        visit = visit_of(request)
        place, path = where(request.scope["raw_path"]) if "place" in request.path_params else (Place(0), ())
        return Target(visit.who.key, lambda: visit.briefly(place), path)

    add_upload_routes(router, uploads, ("/upload/{place}", "/upload/{place}/{path:path}"), "/uploads", target)
    return router


def add_upload_routes(
    router: APIRouter,
    uploads: Uploads,
    begin: Sequence[str],
    base: str,
    target_of: Callable[[Request], Awaitable[Target]],
) -> None:
    """The routes of the tus protocol: one at each path in ``begin``, and one for each upload below ``base``."""

    async def create(request: Request) -> Response:
        """Begin an upload. The first bytes, or all, can be in the same request."""
        target = await target_of(request)
        key, upload = await uploads.begin(request.headers, target)
        if request.headers.get("content-type") == BODY_TYPE or not upload.length:
            await uploads.receive_first(request, key, upload)
        headers = {"location": f"{target.base}/uploads/{key}", "upload-offset": str(upload.file.size)}
        return Response(status_code=201, headers=VERSION | headers)

    async def found(request: Request) -> tuple[str, Upload]:
        key = request.path_params["key"]
        return key, uploads.find((await target_of(request)).owner, key)

    async def go_on(request: Request) -> Response:
        """Ask how many bytes have arrived (HEAD), send more (PATCH), or give the upload up (DELETE)."""
        key, upload = await found(request)
        offset = await uploads.offset(key, upload)
        if request.method == "HEAD":
            told = {
                "upload-offset": str(offset),
                "upload-length": str(upload.length),
                "cache-control": "no-store",
            }
            return Response(headers=VERSION | told)
        if request.method == "DELETE":
            await uploads.end(key, upload)
            return Response(status_code=204, headers=VERSION)
        try:
            await uploads.receive(request, key, upload, length_of(request.headers, "upload-offset"))
        except WrongOffset as error:  # only then, the browser may try again after a 409
            return Response(status_code=409, headers=VERSION | {"upload-offset": str(error)})
        return Response(status_code=204, headers=VERSION | {"upload-offset": str(upload.file.size)})

    for path in begin:
        router.add_api_route(path, create, methods=["POST"])
    router.add_api_route(f"{base}/{{key}}", go_on, methods=["HEAD", "PATCH", "DELETE"])
