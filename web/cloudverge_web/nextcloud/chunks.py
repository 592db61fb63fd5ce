"""Large files that apps send in parts: a folder for the parts, one PUT for each, and a MOVE that joins them.

The parts are files without a name in the space of the destination. Joining them moves no bytes. An older app names
its destination only at the end: its parts are in the user's first space. After a restart, the parts are made again
from ``partcopies``.
"""

import re
from collections.abc import Sequence
from contextlib import AsyncExitStack, suppress
from dataclasses import dataclass, field
from itertools import accumulate
from typing import Final
from urllib.parse import quote, unquote, urlsplit

import trio
from starlette.requests import Request
from starlette.responses import Response
from starlette.types import Receive, Scope, Send

from cloudverge_client.api.files import Files, Path
from cloudverge_client.api.upload import NewFile
from cloudverge_protocol.errors import Code, Denied, NoRoom, Refused, Unavailable
from cloudverge_web.dav.announced import Checksums, check_length
from cloudverge_web.dav.server import Dav, answer, begun, path_below
from cloudverge_web.dav.tree import Tree
from cloudverge_web.devices import Device
from cloudverge_web.nextcloud.multistatus import FOLDER, multistatus
from cloudverge_web.nextcloud.partcopies import PartCopy
from cloudverge_web.spaces import Spaces
from cloudverge_web.uploadcopies import UploadCopies
from cloudverge_web.views import path_in
from cloudverge_web.visits import pieces_of, visit_of
from cloudverge_wire.limits import Turns

EXPIRY_S: Final = 24 * 3600.0
UPLOADS_MAX: Final = 20  # for each user
PARTS_MAX: Final = 10_000
PART_NAME: Final = re.compile(rb"\d{1,20}(-\d{1,20})?")  # a number, or the first and the last byte
JOINED: Final = b".file"
LOCKED: Final = 423


@dataclass
class Parts:
    """One upload. ``stack`` keeps the space open."""

    files: Files
    stack: AsyncExitStack
    touched_s: float
    parts: dict[bytes, NewFile] = field(default_factory=dict)
    withdrawn: set[bytes] = field(default_factory=set)  # parts that the app has deleted: they are not missing
    receiving: int = 0  # requests
    copy: PartCopy | None = None

    async def withdraw(self, name: bytes) -> None:
        """Delete one part, if it exists."""
        if name in self.parts:
            if self.copy:
                await self.copy.withdraw(name)
            self.withdrawn.add(name)
            await self.parts.pop(name).close()

    async def close(self) -> None:
        """Delete the parts."""
        for part in self.parts.values():
            if not part.is_lost:
                await part.close()
        await self.stack.aclose()


class Chunks:
    """An ASGI application for /remote.php/dav/uploads/USER. ``dav`` stores the joined files."""

    def __init__(self, dav: Dav, spaces: Spaces, copies: UploadCopies | None = None) -> None:
        self._dav, self._spaces, self._copies = dav, spaces, copies
        self._uploads: dict[tuple[str, bytes], Parts] = {}
        self._turns = Turns(1, trio.Semaphore)  # an upload and its copy change together

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Answer one request."""
        await answer(self._answer, scope, receive, send, is_for_apps=True)

    async def _answer(self, request: Request) -> Response:
        path = path_below(request)
        user = visit_of(request).who.key
        if len(path) not in (1, 2):
            raise Refused(Code.NOT_FOUND, "there is no such upload")
        key = user, path[0]
        if request.method == "DELETE" and len(path) == 1:
            if not await self._end(key):
                raise Refused(Code.NOT_FOUND, "there is no such upload")
            return Response(status_code=204)
        async with self._turns.of(key):
            upload = await self._find(request, key)
            if request.method == "MKCOL":
                await self._create(request, key)
                return Response(status_code=201)
            if upload is None:
                raise Refused(Code.NOT_FOUND, "there is no such upload")
            upload.touched_s = trio.current_time()
            if request.method == "DELETE":
                await upload.withdraw(path[1])
                return Response(status_code=204)
            if request.method == "PROPFIND":
                return await _listed(request, upload)
            if request.method == "MOVE" and path[1:] == (JOINED,):
                return await self._finish(request, key, upload)
        if request.method == "PUT" and len(path) == 2 and PART_NAME.fullmatch(path[1]):
            await self._receive(request, key, upload, path[1])
            return Response(status_code=201)
        raise Refused(Code.NOT_SUPPORTED, "uploads cannot be used in this way")

    async def expire(self) -> None:
        """End uploads that were given up."""
        for key, upload in list(self._uploads.items()):
            if trio.current_time() > upload.touched_s + EXPIRY_S:
                await self._end(key)

    def _copy_of(self, key: tuple[str, bytes]) -> PartCopy | None:
        return PartCopy(self._copies, *key) if self._copies else None

    async def _find(self, request: Request, key: tuple[str, bytes]) -> Parts | None:
        if key in self._uploads and self._uploads[key].files.is_closed:  # its parts can never be joined
            await self._close(key)
        # If this machine has returned to a snapshot, the copy lacks the last parts, which only a length reveals.
        is_unchecked = request.method == "MOVE" and "oc-total-length" not in request.headers
        if key not in self._uploads and not is_unchecked and (copy := self._copy_of(key)):
            try:
                await self._revive(request, key, copy)
            except Refused, Denied, NoRoom:  # the app begins again, instead of failing for a day
                await copy.drop()
        return self._uploads.get(key)

    async def _revive(self, request: Request, key: tuple[str, bytes], copy: PartCopy) -> None:
        """Make all parts again, with the rights and the quota that the user has now."""
        if (stored := await copy.load()) is None:
            return
        upload = await self._begin(request, key, visit_of(request).device, stored.address.decode())
        upload.copy = copy
        try:
            root = await upload.files.find(())
            for name, copied in stored.parts.items():
                if copied is None:
                    upload.withdrawn.add(name.encode())
                else:
                    part = upload.parts[name.encode()] = await NewFile.begin(upload.files, root)
                    await copy.read_into(part, copied)
        except BaseException:
            await self._close(key)
            raise

    async def _create(self, request: Request, key: tuple[str, bytes]) -> None:
        destination, copy = request.headers.get("destination", ""), self._copy_of(key)
        if copy and key not in self._uploads:
            await copy.drop()  # one that could not be read just now
            copy.begin(destination)
        upload = await self._begin(request, key, visit_of(request).device, destination)
        upload.copy = copy

    async def _begin(
        self, request: Request, key: tuple[str, bytes], device: Device | None = None, destination: str = ""
    ) -> Parts:
        own = {each: upload for each, upload in self._uploads.items() if each[0] == key[0]}
        if key not in own and len(own) >= UPLOADS_MAX:  # Android leaves each failed upload behind
            idle = [each for each, upload in own.items() if not upload.receiving]
            if not idle:
                raise Refused(Code.BUSY, "too many uploads at once: wait until some have ended")
            await self._end(min(idle, key=lambda each: own[each].touched_s))
        async with AsyncExitStack() as stack:
            visit = visit_of(request)
            place = (await visit.places())[0][0]
            if destination:
                tree = Tree(visit)
                place = visit.opened[(await tree.locate(await tree.stored(_destination(destination)[1])))[0]]
            files = await stack.enter_async_context(self._spaces.use(key[0], place, None, "", device))
            if key in self._uploads:  # an app may repeat its request while the space is opened
                raise Refused(Code.EXISTS, "this upload has begun already")
            self._uploads[key] = Parts(files, stack.pop_all(), trio.current_time())
        return self._uploads[key]

    async def _close(self, key: tuple[str, bytes]) -> bool:
        """Delete the parts, but not their copy. Returns whether there was such an upload."""
        if upload := self._uploads.pop(key, None):
            await upload.close()
        return upload is not None

    async def _end(self, key: tuple[str, bytes]) -> bool:
        """Delete an upload with its copy. Returns whether either existed."""
        async with self._turns.of(key):
            was_open, copy = await self._close(key), self._copy_of(key)
            return (copy is not None and await copy.drop()) or was_open

    async def _receive(self, request: Request, key: tuple[str, bytes], upload: Parts, name: bytes) -> None:
        """Take one part. It replaces an earlier one with this name."""
        if len(upload.parts) + len(upload.withdrawn) >= PARTS_MAX:
            raise Refused(Code.TOO_BIG, "too many parts")
        part = await NewFile.begin(upload.files, await upload.files.find(()))
        upload.receiving += 1
        try:
            async for piece in pieces_of(request):
                await part.write(piece)
            await part.settle()
            check_length(request.headers, "x-expected-entity-length", part.size)
            async with self._turns.of(key):
                if self._uploads.get(key) is not upload:  # nothing would delete this part
                    raise Refused(Code.NOT_FOUND, "this upload has ended")
                if upload.copy:
                    await upload.copy.add(name, part)
                old, upload.parts[name] = upload.parts.get(name), part
        except BaseException:
            await part.close()
            raise
        finally:
            upload.receiving -= 1
        if old is not None:
            await old.close()

    async def _finish(self, request: Request, key: tuple[str, bytes], upload: Parts) -> Response:
        # A repeated request must not join what is left. After a failure, apps begin again.
        del self._uploads[key]
        try:
            return await self._join(request, upload)
        finally:
            await upload.close()
            if upload.copy:
                with suppress(Unavailable):  # the file may be stored, and the answer must say so
                    await upload.copy.drop()  # not shielded: if this process is stopping, the copy stays

    async def _join(self, request: Request, upload: Parts) -> Response:
        """Make the file from all parts, and give it its name."""
        prefix, path = _destination(request.headers.get("destination", ""))
        tree = Tree(visit_of(request))
        path, names = await tree.stored(path), sorted(upload.parts, key=_part_number)
        sizes = [upload.parts[name].size for name in names]
        check_length(request.headers, "oc-total-length", sum(sizes))
        if "oc-total-length" not in request.headers and not _is_gapless(names, sizes, upload.withdrawn):
            raise Refused(Code.INVALID, "a part of this upload is missing: send the file again")
        async with begun(tree, path) as new:
            for name in names:
                part = upload.parts.pop(name)
                try:
                    await new.append(part)
                finally:
                    await part.close()  # now, because both count for the quota
            checksums = Checksums(request.headers)
            await _verify(new, checksums)
            await self._dav.keep_checksums(new, checksums)
            response = await self._dav.store(request, prefix, path, tree, new)
        if response.status_code == LOCKED:  # rclone would repeat the request, and take the 404 for success
            response.status_code = 409
        return response


async def _verify(new: NewFile, checksums: Checksums) -> None:
    at = 0
    while checksums.wanted and (data := await new.read(at)):
        checksums.update(data)
        at += len(data)
    checksums.check()


def _is_gapless(names: Sequence[bytes], sizes: Sequence[int], withdrawn: set[bytes]) -> bool:
    """Whether the parts are numbered from 0 or 1, or by their first bytes, without a gap."""
    if not names:
        return False
    numbers = sorted(_part_number(name)[0] for name in {*names, *withdrawn})
    is_counted = numbers[0] <= 1 and numbers == [*range(numbers[0], numbers[0] + len(numbers))]
    return is_counted or [_part_number(name)[0] for name in names] == [0, *accumulate(sizes[:-1])]


def _part_number(name: bytes) -> list[int]:
    return [int(number) for number in name.split(b"-")]


def _destination(address: str) -> tuple[str, Path]:
    """The beginning of the address of the user's files, and the path of the new file."""
    target = urlsplit(address).path
    parts = target.split("/", 5)
    if parts[1:4] != ["remote.php", "dav", "files"] or len(parts) < 6:
        raise Refused(Code.INVALID, "the destination of an upload must be a file")
    return unquote("/".join(parts[:5])), path_in(parts[5].encode("latin-1"))


async def _listed(request: Request, upload: Parts) -> Response:
    """The parts that have arrived, for an app that continues an upload."""
    here = quote(request.url.path.rstrip("/"))
    parts = [
        (f"{here}/{name.decode()}", {"d:resourcetype": "", "d:getcontentlength": part.size})
        for name, part in sorted(upload.parts.items())
    ]
    return await multistatus([(f"{here}/", {"d:resourcetype": FOLDER}), *parts])
