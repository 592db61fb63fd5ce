"""Sharing a file or folder: who can use it and why, shares with users, public links, and the log of changes."""

import time
from collections.abc import Sequence
from datetime import UTC, datetime, timedelta
from typing import Any, Final

from fastapi import APIRouter, Request
from starlette.responses import Response

from cloudverge_client.account.answers import Grant
from cloudverge_client.account.serverapi import Body, People
from cloudverge_client.api.files import Files, Path
from cloudverge_client.words.loglines import merged
from cloudverge_client.words.reach import who_reaches, why_not
from cloudverge_protocol.errors import CloudVergeError, Code, Refused
from cloudverge_protocol.inodes import Inode
from cloudverge_web.devices import Place
from cloudverge_web.pages.forms import Form
from cloudverge_web.pages.rendering import Pages
from cloudverge_web.uploadlinks import UploadLink, UploadLinks
from cloudverge_web.views import crumbs, shown, time_of, where
from cloudverge_web.visits import own_address, visit_of

LINES: Final = 200
UPLOADS: Final = "link for uploads"
MAY: Final = {"owner": "owns it", "editor": "may change it", "reader": "may read it"}


async def sharing_of(people: People, user: str, place: Place, files: Files, path: Path) -> dict[str, Any]:
    """Who can use a file or folder. Empty if the user may not know it, or if it belongs to a granted folder."""
    if place.grant:
        return {}
    try:
        members, grants = await people.members(place.space), await _given(people, place)
    except CloudVergeError:
        return {}
    chain = [each.ino for each in await files.chain(path)]
    reaching = [
        {"who": each.who, "may": MAY.get(each.role, each.role), "rule": each.rule}
        for each in who_reaches(members, grants, chain, time.time())
    ]
    own = [{"id": each.id, "end": _end_in_words(each)} for each in grants if each.root == chain[-1]]
    is_complete = any(each.user == user and each.role == "owner" for each in members)
    return {"reaching": reaching, "own": own, "is_complete": is_complete}


async def _given(people: People, place: Place) -> Sequence[Grant]:
    return [each for each in await people.grants() if each.space == place.space and each.direction == "given"]


def _end_in_words(grant: Grant) -> str:
    """The text of the button that ends a share."""
    if grant.kind == "link":
        return f"Delete the public link ({grant.downloads or 0} downloads)"
    if grant.label == UPLOADS:
        return "Delete the link for uploads"
    return f"Stop sharing with {grant.to or grant.label}"


async def share(people: People, place: Place, inode: Inode, path: Path, form: Form) -> str:
    """Share a folder with a user, make a link to a file, or end one of both. Returns the address of a new link."""
    if number := form.text("grant"):
        await people.revoke(int(number) if number.isdecimal() else 0)
        return ""
    body: Body = {"space": place.space, "path": _told(path), **_end(form.text("until"))}
    if inode.is_dir:
        await people.grant(
            body | {"root": inode.ino, "rw": bool(form.text("rw")), "to": form.text("to").strip()}
        )
        return ""
    body["ino"] = inode.ino
    if password := form.text("password"):
        body["password"] = password
    if count := form.text("max_downloads"):
        body["max_downloads"] = int(count) if count.isdecimal() else 0
    return (await people.link(body)).url


async def share_for_uploads(
    request: Request, upload_links: UploadLinks, place: Place, path: Path, form: Form
) -> str:
    """Make a link with which everybody can add files to a folder."""
    visit = visit_of(request)
    folder = await (await visit.files(place)).find_folder(path)
    name = shown(path[-1]) if path else await visit.name_of(place)
    body: Body = {
        "space": place.space,
        "root": folder.ino,
        "path": _told(path),
        "rw": True,
    }
    made = await visit.device.people.grant(body | {"label": UPLOADS, **_end(form.text("until"))})
    code = upload_links.add(UploadLink(made.id, made.token or "", name, visit.who.user, visit.who.key))
    return f"{own_address(request)}/add/{code}"


def _told(path: Path) -> str:
    """A path as auth and the log name it."""
    return "/".join(map(shown, path)) or "/"


def _end(day: str) -> dict[str, int]:
    """The end of the last day, in Unix seconds."""
    if not day:
        return {}
    try:
        last = datetime.fromisoformat(day).replace(tzinfo=UTC)
    except ValueError:
        raise Refused(Code.INVALID, f"{day} is not a date") from None
    return {"until": int((last + timedelta(days=1)).timestamp())}


def make_log_routes(pages: Pages) -> APIRouter:
    """The log of changes."""
    router = APIRouter()

    @router.get("/log/{place}")
    @router.get("/log/{place}/{path:path}")
    async def log(request: Request) -> Response:
        """Who has changed a file or folder, or the rights to it."""
        visit, (place, path) = visit_of(request), where(request.scope["raw_path"])
        files, people = await visit.files(place), visit.device.people
        chain, text = [each.ino for each in await files.chain(path)], _told(path)
        ticket = await people.ticket(place.space)
        changes = await people.files_log(ticket, chain[-1], below=True, limit=LINES)
        members, grants = await people.members(place.space), await _given(people, place)
        reaching = [each for each in grants if not why_not(each, members, chain, time.time())]
        lines = merged(changes, await people.rights_log(place.space, limit=LINES), text, reaching, LINES)
        return await pages.page(
            visit, "log.html", place=place, crumbs=crumbs(place, await visit.name_of(place), path), lines=[
                {"time": time_of(each.at or 0), "who": each.user, "device": each.device, "action": each.action,
                 "what": " ".join(part for part in (each.path, each.detail) if part)}
                for each in lines
            ],
        )  # fmt: skip

    return router
