"""Search, media, recent files and favourites in apps, from all spaces and shared folders of the user."""

import os
import stat
from collections.abc import Sequence
from email.utils import formatdate
from typing import Final
from urllib.parse import quote, urlencode
from xml.etree.ElementTree import Element

from cachetools import LRUCache
from fastapi import APIRouter, Request
from starlette.responses import Response

from cloudverge_client.account.answers import Listed, ListedFile
from cloudverge_client.account.authserver import Ticket
from cloudverge_client.account.everywhere import ask_everywhere
from cloudverge_client.api.files import Path, names_in, unless_gone
from cloudverge_client.pacing import paced
from cloudverge_client.words.utf8names import for_apps
from cloudverge_protocol.errors import Code, Refused, Unavailable
from cloudverge_protocol.ids import ROOT_INODE
from cloudverge_protocol.moments import at_moment, moment_of, present
from cloudverge_protocol.typed import words_of
from cloudverge_web.dav.facts import Facts
from cloudverge_web.dav.tree import Tree
from cloudverge_web.dav.xmlbodies import xml_in
from cloudverge_web.devices import Place
from cloudverge_web.download import modified_s
from cloudverge_web.favourites import current_favourites
from cloudverge_web.nextcloud.multistatus import FOLDER, multistatus
from cloudverge_web.nextcloud.ocs import answered
from cloudverge_web.nextcloud.searchquery import FOUND_MAX, NODES_MAX, USUAL_LIMIT, Query, query_of
from cloudverge_web.views import url_of
from cloudverge_web.visits import body_of, own_address, visit_of
from cloudverge_wire.mediatypes import type_of

ROOT: Final = "/remote.php/dav"
OFFERED: Final = {"allow": "OPTIONS, SEARCH", "dav": "1, 2, 3", "dasl": "<DAV:basicsearch>"}
PROPERTIES: Final = (
    "oc:id", "oc:fileid", "oc:permissions", "oc:favorite", "oc:owner-id", "oc:owner-display-name", "nc:has-preview",
)  # fmt: skip

Found = tuple[Place, Path, int]  # with its inode


def make_finding_routes() -> APIRouter:
    """Routes for finding files."""
    router = APIRouter()
    _add_unified_search(router)

    @router.options(ROOT)
    @router.options(f"{ROOT}/")
    async def offer() -> Response:
        """Android searches only if this allows it."""
        return Response(headers=OFFERED)

    @router.api_route(ROOT, methods=["SEARCH"])
    @router.api_route(f"{ROOT}/", methods=["SEARCH"])
    async def search(request: Request) -> Response:
        """The files that match."""
        tree, query = Tree(visit_of(request)), query_of(await _xml_of(request))
        found, is_enough = await _find(tree, query)
        if not is_enough:  # apps take a short list for the whole, and this answer has no place for a remark
            raise Refused(
                Code.TOO_BIG, "not all files could be searched: add a word, or try again in a minute"
            )
        return await _listed(tree, found, names_in(query.scope)[2:], query.limit)

    @router.api_route(f"{ROOT}/files/{{user}}/{{path:path}}", methods=["REPORT"])
    async def favourites(request: Request, path: str) -> Response:
        """The favourites below a folder."""
        if (await _xml_of(request)).find(".//{*}filter-rules/{*}favorite") is None:
            raise Refused(Code.INVALID, "the only report is that of favourites")
        tree = Tree(visit_of(request))
        found, _ = await _find(tree, Query("", is_favourite=True))
        return await _listed(tree, found, names_in(path), None)

    return router


async def _xml_of(request: Request) -> Element:
    return xml_in(await body_of(request), NODES_MAX)


async def _find(tree: Tree, query: Query, most: int = FOUND_MAX) -> tuple[list[Found], bool]:
    """The newest first, and whether each place has given all of its files or as many as the query's limit.

    No place is asked for more than ``most``. If a place fails, the search does: apps remove from their lists what an
    answer lacks.
    """
    visit = tree.visit
    people, places = visit.device.people, dict(await visit.places())
    if query.is_favourite:
        for place in places:
            await current_favourites(visit, place)
        return await _by_numbers(tree, list((await visit.remembered.of(visit.who.key)).marked)), True
    if query.number:
        return await _by_numbers(
            tree, [int(query.number[:19])] if query.number[:19].isdecimal() else []
        ), True
    if query.types and not query.endings:
        return [], True
    below, limit = int(ROOT_INODE), min(most, max(USUAL_LIMIT, query.limit))
    if scope := names_in(query.scope)[2:]:  # or the files of other folders would use up the limit
        places = {}
        with unless_gone():
            files, inner = await tree.locate(await tree.stored(scope))
            below, place = (await files.find(inner)).ino, visit.opened[files]
            places = {each: found for each, found in await visit.places() if each == place}

    async def ask(ticket: Ticket) -> Listed:
        if words_of(query.words):
            return await people.matches(ticket, query.words[:255], limit, below)
        return await people.newest(ticket, limit, query.after_s, query.before_s, query.endings, below)

    answers = await ask_everywhere(people, list(places.values()), ask)
    if None in answers:
        raise Unavailable(Code.UNAVAILABLE, "some of your spaces cannot be searched now: try again")
    found, is_enough = list[tuple[Place, ListedFile]](), True
    kinds = (stat.S_IFDIR,) if query.only_folders else (stat.S_IFDIR, stat.S_IFREG)
    for place, answer in zip(places, filter(None, answers), strict=True):
        wanted = [each for each in answer.files if stat.S_IFMT(each.mode) in kinds]
        is_enough &= answer.is_complete or len(wanted) >= query.limit
        found += [(place, each) for each in wanted]
    found.sort(key=lambda each: -each[1].mtime_ns)
    return [(place, each.names, each.ino) for place, each in found], is_enough


async def _by_numbers(tree: Tree, numbers: Sequence[int]) -> list[Found]:
    visit, found = tree.visit, list[Found]()
    for place, _ in await visit.places():
        if inos := [present(each) for each in numbers if moment_of(each) == place.number]:
            paths = await visit.device.people.places(await visit.ticket(place), inos)
            async with visit.briefly(place) as files:
                async for ino, text in paced(paths.items()):
                    with unless_gone():
                        found.append((place, await files.find_shown(ino, names_in(text)), ino))
    return found


async def _path_for_apps(tree: Tree, place: Place, inner: Path) -> Path:
    """Empty if apps do not have it."""
    return tuple(map(for_apps, await tree.path_of(place, inner) or ()))


async def _listed(tree: Tree, found: Sequence[Found], scope: Path, limit: int | None) -> Response:
    visit, entries = tree.visit, list[tuple[str, dict[str, object]]]()
    await (facts := Facts(visit, LRUCache(1))).load()
    async for place, inner, _ in paced(found):
        path = await _path_for_apps(tree, place, inner)
        if len(entries) == limit or len(path) <= len(scope) or path[: len(scope)] != scope:
            continue
        with unless_gone():
            async with visit.briefly(place) as files:
                inode, tag = await tree.tagged(files, await files.find(inner))
            address = f"{ROOT}/files/{visit.who.user}/".encode() + b"/".join(path) + b"/" * inode.is_dir
            told: dict[str, object] = {name: facts.value(name, files, inode, inner) for name in PROPERTIES}
            told |= {
                "d:resourcetype": FOLDER if inode.is_dir else "",
                "d:displayname": os.fsdecode(path[-1]),
                "d:getetag": f'"{tag}"',
                "d:getlastmodified": formatdate(modified_s(inode, is_for_apps=True), usegmt=True),
                "d:getcontentlength": inode.size,
                "oc:size": inode.size,
            }
            entries.append(
                (quote(address), told | ({"d:getcontenttype": type_of(path[-1])} if inode.is_file else {}))
            )
    return await multistatus(entries)


def _add_unified_search(router: APIRouter) -> None:
    @router.get("/ocs/{version}/search/providers")
    async def providers(request: Request, version: str) -> Response:
        """What the search field of an app can search."""

        async def work() -> object:
            return [{"id": "files", "appId": "files", "name": "Files", "order": 5}]

        return await answered(request, version, work)

    @router.get("/ocs/{version}/search/providers/files/search")
    async def search(
        request: Request, version: str, term: str = "", limit: int = 25, cursor: int = 0
    ) -> Response:
        """A page of the files whose name contains each word."""

        async def work() -> object:
            tree, start = Tree(visit_of(request)), max(0, cursor)
            found, is_whole = (
                await _find(tree, Query("", term, limit=FOUND_MAX), USUAL_LIMIT)
                if words_of(term)
                else ([], True)
            )
            end = start + max(1, min(limit, USUAL_LIMIT))
            entries = [await _entry(tree, own_address(request), *each) for each in found[start:end]]
            if not is_whole and len(found) <= end:
                entries.append(_more_may_match(own_address(request)))
            return {"name": "Files", "isPaginated": len(found) > end, "entries": entries, "cursor": end}

        return await answered(request, version, work)


def _more_may_match(server: str) -> dict[str, object]:
    """The last entry of a list that is not complete. Apps have no other way to show that."""
    return {
        "title": "More files may match",
        "subline": "Add a word, or search again in a minute.",
        "resourceUrl": server,
        "thumbnailUrl": "",
        "icon": "",
        "rounded": False,
        "attributes": {},
    }


async def _entry(tree: Tree, server: str, place: Place, inner: Path, ino: int) -> dict[str, object]:
    path = "/" + os.fsdecode(b"/".join(await _path_for_apps(tree, place, inner)))
    folder, _, name = path.rpartition("/")
    return {
        "title": name,
        "subline": f"in {folder.strip('/')}" if folder else "",
        # The desktop client opens the local file that these two fields name.
        "resourceUrl": f"{server}{url_of('files', place, inner)}?"
        + urlencode({"dir": folder or "/", "scrollto": name}, quote_via=quote),
        "thumbnailUrl": "",
        "icon": "",
        "rounded": False,
        "attributes": {"fileId": str(at_moment(ino, place.number)), "path": path},
    }
