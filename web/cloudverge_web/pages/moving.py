"""The folder chooser, with which a selection is moved or copied, also to another space."""

from typing import Final

from fastapi import APIRouter, Request
from starlette.responses import RedirectResponse, Response

from cloudverge_client.api.files import Path, unless_gone
from cloudverge_client.api.transfer import Destination, transfer
from cloudverge_client.pacing import paced
from cloudverge_protocol.errors import CloudVergeError, make_error
from cloudverge_protocol.ids import ROOT_INODE
from cloudverge_web.devices import Place
from cloudverge_web.download import status_for
from cloudverge_web.pages.changes import new_folder
from cloudverge_web.pages.forms import form_of, outdated
from cloudverge_web.pages.rendering import Pages, notice_url
from cloudverge_web.pages.selections import Selection, Selections
from cloudverge_web.views import Crumb, natural, shown, url_of, where
from cloudverge_web.visits import Visit, visit_of

FOLDERS_MAX: Final = 1000
ADVICE: Final = "select the files again"


def make_moving_routes(pages: Pages, selections: Selections) -> APIRouter:
    """Routes for the chooser. ``what`` is the key of the selection."""
    router = APIRouter()

    @router.get("/choose/{place}")
    @router.get("/choose/{place}/{path:path}")
    async def choose(request: Request, what: str) -> Response:
        """The folders in a folder."""
        return await _page(pages, request, selections.find(visit_of(request).who.key, what, ADVICE), what)

    @router.post("/choose/{place}")
    @router.post("/choose/{place}/{path:path}")
    async def chosen(request: Request, what: str) -> Response:
        """Move or copy to this folder, or make a new one in it."""
        visit, form, (place, path) = (
            visit_of(request),
            await form_of(request),
            where(request.scope["raw_path"]),
        )
        selection = selections.find(visit.who.key, what, ADVICE)
        try:
            if form.text("do") == "new-folder":
                name = await new_folder(await visit.files(place), path, form)
                return RedirectResponse(f"{url_of('choose', place, (*path, name))}?what={what}", 303)
            if form.text("do") not in ("move", "copy"):
                raise outdated()
            return RedirectResponse(
                await _transfer(visit, selection, place, path, form.text("do") == "move"), 303
            )
        except CloudVergeError as error:
            return await _page(pages, request, selection, what, error.message, status_for(error))

    return router


async def _page(
    pages: Pages, request: Request, selection: Selection, what: str, message: str = "", status: int = 200
) -> Response:
    visit, (place, path) = visit_of(request), where(request.scope["raw_path"])
    files = await visit.files(place)
    folder, names = await files.find_folder(path), []
    if count := min(FOLDERS_MAX, max(0, folder.nlink - 2)):
        listed = await visit.device.people.page(await visit.ticket(place), folder.ino, 0, count)
        names = sorted((each.names[-1] for each in listed.files), key=natural)
    is_source = (place, path) == selection[:2]

    def url(names: Path) -> str:
        return f"{url_of('choose', place, names)}?what={what}"

    trail = await visit.name_of(place), *map(shown, path)
    offered = [name for name in names if not (is_source and name in selection.items)]
    return await pages.page(
        visit, "choose.html", status, place=place, message=message, what=what, here=url(path),
        crumbs=[Crumb(name, url(path[:depth])) for depth, name in enumerate(trail)],
        folders=[Crumb(shown(name), url((*path, name))) for name in offered],
        count=len(selection.items), first=shown(next(iter(selection.items), b"")), is_cut=count == FOLDERS_MAX,
        back=url_of("files", *selection[:2]), may_write=not files.session.read_only,
        may_move=not is_source and not (await visit.files(selection.place)).session.read_only,
    )  # fmt: skip


async def _transfer(visit: Visit, selection: Selection, place: Place, path: Path, is_move: bool) -> str:
    """Returns the address of the page with the result."""
    source, target = await visit.files(selection.place), await visit.files(place)
    root = (await visit.ticket(place)).root if place.grant else None
    to, count, numbered = Destination(target, path, root or ROOT_INODE), 0, 0
    folders = await source.find_folder(selection.folder), await target.find_folder(path)
    try:
        async for name in paced(selection.items):
            inode = None
            with unless_gone():  # it was deleted meanwhile, or moved by an earlier attempt
                inode = await source.find((*selection.folder, name))
            if inode is None:
                continue
            if is_move:
                await visit.check_unlocked(source, (*selection.folder, name))
            numbered += await transfer(source, (*selection.folder, name), to, is_move=is_move) != name
            count += 1
    except CloudVergeError as error:
        done = f". Before that, {count} of {len(selection.items)} were {'moved' if is_move else 'copied'}"
        raise make_error(error.code, error.message + done * bool(count)) from None
    finally:
        await target.store(folders[1])
        if is_move:
            await source.store(folders[0])
    note = ("moved" if is_move else "copied") * bool(count)
    return notice_url(url_of("files", place, path), note, count, numbered=numbered)
