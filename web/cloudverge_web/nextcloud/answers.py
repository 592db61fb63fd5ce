"""What the server says about itself and the user."""

from typing import Any, Final

from fastapi import APIRouter, Request
from starlette.responses import JSONResponse, Response

from cloudverge_client.account.answers import Who
from cloudverge_client.api.files import names_in
from cloudverge_web.dav.tree import Tree
from cloudverge_web.devices import Devices
from cloudverge_web.nextcloud import shares
from cloudverge_web.nextcloud.ocs import OK
from cloudverge_web.thumbnails import Thumbnails, picture
from cloudverge_web.visits import visit_of

# Android warns its users of old versions. From 33 on, iOS does not create the folders for its automatic uploads, but
# expects that the server does.
VERSION: Final = (32, 0, 0, 0)
VERSION_TEXT: Final = "32.0.0"
CAPABILITIES: Final = {
    "core": {"pollinterval": 30, "webdav-root": "remote.php/webdav"},
    "dav": {"chunking": "1.0", "httpErrorCodesThatResetFailingChunkedUploads": [400, 404, 409, 500]},
    "files": {
        "bigfilechunking": True,
        "versioning": True,
        "undelete": True,
        "comments": False,
        # Cloudflare refuses requests of 100 MB.
        "chunked_upload": {"max_size": 64 << 20},
    },
    "files_sharing": shares.CAPABILITIES,
    "uploadConflictFiles": True,  # both versions of a conflict appear on all devices
    "theming": {"name": "CloudVerge", "slogan": "", "url": "", "color": "#1262a0"},
}


def answer(version: str, data: object) -> Response:
    """An answer in the form that all routes below /ocs have."""
    meta = {"status": "ok", "statuscode": OK.get(version, 200), "message": "OK"}
    return JSONResponse({"ocs": {"meta": meta, "data": data}})


def _display_name(who: Who, agent: str) -> str:
    """The user's name in an app. For the desktop client, it includes the device.

    That client names a conflict copy after this name and the second of the change. If another device has uploaded a
    copy with the same name, version 3.7 overwrites the local changes.
    """
    return f"{who.user} on {who.device}" if " mirall/" in agent else who.user


def make_sign_out_routes(devices: Devices) -> APIRouter:
    """The route for "Remove account"."""
    router = APIRouter()

    @router.delete("/ocs/{version}/core/apppassword")
    async def sign_out(request: Request, version: str) -> Response:
        """Revoke the app that sends this."""
        visit = visit_of(request)
        await visit.device.people.revoke_device(visit.who.device_id)
        await devices.end(visit.device)
        return answer(version, [])

    return router


def make_answer_routes(thumbnails: Thumbnails) -> APIRouter:
    """Routes with information."""
    router = APIRouter()
    _add_user(router, thumbnails)

    @router.get("/status.php")
    async def status() -> dict[str, Any]:
        """Whether there is a server. Everyone may ask."""
        return {
            "installed": True,
            "maintenance": False,
            "needsDbUpgrade": False,
            "version": ".".join(map(str, VERSION)),
            "versionstring": VERSION_TEXT,
            "edition": "",
            "productname": "CloudVerge",
            "extendedSupport": False,
        }

    @router.get("/ocs/{version}/cloud/capabilities")
    async def capabilities(version: str) -> Response:
        """What apps may use."""
        told = {
            "major": VERSION[0],
            "minor": VERSION[1],
            "micro": VERSION[2],
            "string": VERSION_TEXT,
            "edition": "",
        }
        return answer(version, {"version": told, "capabilities": CAPABILITIES})

    @router.get("/ocs/{version}/config")
    async def config(request: Request, version: str) -> Response:
        """The version of the OCS interface."""
        return answer(
            version, {"version": "1.7", "website": "CloudVerge", "host": request.url.netloc, "ssl": "true"}
        )

    @router.get("/index.php/204")
    @router.get("/204")
    async def nothing() -> Response:
        """Apps check their connection with it."""
        return Response(status_code=204)

    return router


def _add_user(router: APIRouter, thumbnails: Thumbnails) -> None:
    @router.get("/index.php/core/preview")
    @router.get("/index.php/core/preview.png")
    async def preview(request: Request, file: str = "", fileId: str = "", x: int = 0, y: int = 0) -> Response:
        """A picture of a file, which apps name by its path or by its number, for a box of ``x`` by ``y``."""
        tree = Tree(visit_of(request))
        files, inner = await (
            tree.with_number(fileId) if fileId else tree.locate(await tree.stored(names_in(file)))
        )
        answer = picture(await thumbnails.get(files, inner, await files.find(inner), size=max(x, y)))
        answer.headers["cache-control"] = "private, no-cache"  # this address does not change with the file
        return answer

    @router.get("/ocs/{version}/cloud/user")
    @router.get("/ocs/{version}/cloud/users/{name}")
    async def user(request: Request, version: str) -> Response:
        """The user, with the quota of the first space."""
        visit = visit_of(request)
        files, _ = await Tree(visit).locate(())
        free = await files.fs.statfs()
        used_bytes = int(files.session.used_bytes)
        free_bytes = free.blocks_free * free.block_bytes
        total_bytes = used_bytes + free_bytes
        quota = {"free": free_bytes, "used": used_bytes, "total": total_bytes, "quota": total_bytes,
                 "relative": round(100 * used_bytes / max(1, total_bytes), 2)}  # fmt: skip
        name = _display_name(visit.who, request.headers.get("user-agent", ""))
        told = {
            "id": visit.who.user,
            "display-name": name,
            "displayname": name,
            "email": "",
            "enabled": True,
            "quota": quota,
        }
        return answer(version, told)
