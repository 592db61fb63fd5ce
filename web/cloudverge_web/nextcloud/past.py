"""The trash and the earlier versions of files, as apps see them. The trash covers the user's first space.

To restore something, apps move it to the folder ``restore``.
"""

import os
from collections.abc import Sequence
from email.utils import formatdate
from hashlib import blake2b
from itertools import chain
from typing import Any

from fastapi import APIRouter, Request
from starlette.responses import Response

from cloudverge_client.api.files import Files, text_of
from cloudverge_client.api.past import TrashItem, VersionItem
from cloudverge_client.words.utf8names import for_apps
from cloudverge_protocol.errors import Code, Refused
from cloudverge_protocol.inodes import Inode
from cloudverge_protocol.moments import DELETED, moment_of
from cloudverge_web.dav.tree import Tree
from cloudverge_web.download import Download
from cloudverge_web.nextcloud.multistatus import FOLDER, multistatus
from cloudverge_web.pages.past import item_in, item_key, take_out
from cloudverge_web.visits import visit_of
from cloudverge_web.wholefolders import holding
from cloudverge_wire.mediatypes import type_of

TRASH = "/remote.php/dav/trashbin/{user}/trash"
VERSIONS = "/remote.php/dav/versions/{user}/versions/{number}"


async def _own(request: Request) -> Files:
    files, _ = await Tree(visit_of(request)).locate(())
    return files


def make_past_routes() -> APIRouter:
    """Routes for the trash and for versions."""
    router = APIRouter()
    _add_trash(router)
    _add_versions(router)
    return router


def _add_trash(router: APIRouter) -> None:
    @router.api_route(TRASH, methods=["PROPFIND"])
    @router.api_route(f"{TRASH}/", methods=["PROPFIND"])
    async def listed(request: Request) -> Response:
        """All that can be restored."""
        files, here = await _own(request), request.url.path.rstrip("/")
        found = await files.past.trash()
        return await multistatus(
            chain([(f"{here}/", {"d:resourcetype": FOLDER})], (_item(here, files, each) for each in found))
        )

    @router.delete(TRASH)
    @router.delete(f"{TRASH}/")
    async def empty(request: Request) -> Response:
        """Remove everything for good. Named snapshots keep their files."""
        await (await _own(request)).past.empty_trash()
        return Response(status_code=204)

    @router.api_route(f"{TRASH}/{{item}}", methods=["PROPFIND", "MOVE", "DELETE"])
    @router.api_route(f"{TRASH}/{{item:path}}", methods=["PROPFIND", "MOVE", "DELETE"])
    async def change(request: Request, item: str) -> Response:
        """List a deleted folder, restore an item, or remove it for good."""
        files, found = await _own(request), item_in(item.rstrip("/").rpartition("/")[2])
        if moment_of(found["item"]) != DELETED:
            raise Refused(Code.NOT_FOUND, "this file is not in the trash")
        if request.method == "PROPFIND":
            return await _listed_item(request, files, found)
        if request.method == "MOVE":
            # The apps cannot show what stays in the trash, but their next listing has it.
            await take_out(files, [(found["path"], found["item"])])
            return Response(status_code=201)
        await files.past.purge([found["item"]], [found["path"]])
        return Response(status_code=204)


async def _listed_item(request: Request, files: Files, found: dict[str, Any]) -> Response:
    """An item of the trash, and what is in it. All have the time at which the topmost folder was deleted."""
    path, here = found["path"], request.url.path.rstrip("/")
    trash = await files.past.trash("/".join(path.split("/")[:2]))
    top = next((each for each in trash if f"{path}/".startswith(f"{each['path']}/")), None)
    if top is None:
        raise Refused(Code.NOT_FOUND, "this file is not in the trash")

    def told(above: str, at: str, row: Inode) -> tuple[str, dict[str, object]]:
        kind = "folder" if row.is_dir else "file"
        return _item(above, files, top | {"path": at, "item": row.ino, "kind": kind, "size": row.size})

    inode = await files.fs.getattr(found["item"])
    async with holding(files, inode):
        below = await files.children(inode) if inode.is_dir and request.headers.get("depth") != "0" else []
        members = (told(here, f"{path}/{os.fsdecode(name)}", row) for name, row in below)
        return await multistatus(chain([told(here.rpartition("/")[0], path, inode)], members))


def _item(here: str, files: Files, deleted: TrashItem) -> tuple[str, dict[str, object]]:
    raw = b"/".join(map(for_apps, os.fsencode(deleted["path"]).split(b"/")))
    name = raw.rpartition(b"/")[2].decode()
    number = int.from_bytes(blake2b(item_key(deleted).encode(), digest_size=7).digest())
    is_folder = deleted["kind"] == "folder"
    return f"{here}/{item_key(deleted)}", {
        "d:resourcetype": FOLDER if is_folder else "",
        "d:getcontentlength": deleted["size"],
        "d:getcontenttype": "" if is_folder else type_of(raw),
        "d:getlastmodified": formatdate(deleted["at"], usegmt=True),
        "oc:size": deleted["size"],
        "oc:id": f"{number}cv{files.session.space}",
        "oc:fileid": number,
        "nc:trashbin-filename": name,
        "nc:trashbin-original-location": raw.decode(errors="replace").strip("/"),
        "nc:trashbin-deletion-time": f"{deleted['at']:.0f}",
    }


def by_second(versions: Sequence[VersionItem]) -> dict[int, VersionItem]:
    """The earlier versions by their time, the newest first. Pure.

    Android names a version by its time in seconds. So one that shares its second with an older one gets the next.
    """
    found, second = {}, 0
    for each in reversed(versions):
        second = max(second + 1, int(each["at"]))
        if not each["is_current"] and not each["is_incomplete"]:  # the apps cannot mark a part of a file
            found[second] = each
    return dict(reversed(found.items()))


def _add_versions(router: APIRouter) -> None:
    @router.api_route(f"{VERSIONS}/", methods=["PROPFIND"])
    @router.api_route(VERSIONS, methods=["PROPFIND"])
    async def listed(request: Request, number: str) -> Response:
        """The earlier versions of a file."""
        files, names = await Tree(visit_of(request)).with_number(number)
        path, here = text_of(names), request.url.path.rstrip("/")
        found = by_second(await files.past.versions(path))
        told = [
            (f"{here}/{second}", {
                "d:resourcetype": "",
                "d:getcontentlength": each["size"],
                "d:getcontenttype": type_of(os.fsencode(path)),
                "d:getlastmodified": formatdate(second, usegmt=True),
                "d:getetag": f'"{each["item"]}"',
            })
            for second, each in found.items()
        ]  # fmt: skip
        return await multistatus([(f"{here}/", {"d:resourcetype": FOLDER}), *told])

    @router.api_route(f"{VERSIONS}/{{item}}", methods=["GET", "MOVE", "COPY"])
    async def use(request: Request, number: str, item: int) -> Response:
        """Download a version, or restore it."""
        files, names = await Tree(visit := visit_of(request)).with_number(number)
        found = by_second(await files.past.versions(text_of(names)))
        if item not in found:
            raise Refused(Code.NOT_FOUND, "this file has no version of that time: list its versions again")
        item = found[item]["item"]
        if request.method in ("MOVE", "COPY"):
            await visit.check_unlocked(files, names)
            await files.past.restore(path=text_of(names), item=item)
            return Response(status_code=201)
        return Download(files, await files.fs.getattr(item), names[-1], request.headers)
