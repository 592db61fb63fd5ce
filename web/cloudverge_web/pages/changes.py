"""Does what the forms on the pages of folders and files ask for. If that is refused, the page says why."""

import os
from collections.abc import Awaitable, Callable
from typing import Final

from fastapi import APIRouter, Request
from starlette.responses import RedirectResponse, Response

from cloudverge_client.api.files import Files, Path, names_in, text_of, unless_gone
from cloudverge_protocol.errors import CloudVergeError, Code, Refused
from cloudverge_web.pages.browse import Browser
from cloudverge_web.pages.forms import Form, form_of
from cloudverge_web.pages.sharing import share, share_for_uploads
from cloudverge_web.uploadlinks import UploadLinks
from cloudverge_web.views import shown, url_of, where
from cloudverge_web.visits import visit_of
from cloudverge_web.zipstream import Zip
from cloudverge_wire.httperrors import status_of


async def new_folder(files: Files, path: Path, form: Form) -> tuple[Path, str]:
    """Make a folder."""
    parent = await files.find_folder(path)
    made = await files.make_folder(parent, _typed(form.text("name")))
    await files.store(made)
    return path, ""


async def delete(files: Files, path: Path, form: Form) -> tuple[Path, str]:
    """Move the file or folder that is shown to the trash."""
    await files.delete(path)
    await files.store(await files.find(path[:-1]))
    return path[:-1], "deleted"


async def delete_selected(files: Files, path: Path, form: Form) -> tuple[Path, str]:
    """Move the selected files and folders to the trash."""
    names = form.names("item")
    if not names:
        raise Refused(Code.INVALID, "select files or folders first")
    for name in names:
        with unless_gone():  # another device may have deleted it since the page was shown
            await files.delete((*path, name))
    await files.store(await files.find(path))
    return path, "deleted"


async def move(files: Files, path: Path, form: Form) -> tuple[Path, str]:
    """Rename a file or folder, or move it to another folder."""
    folder, name = move_target(path, form)
    parent = await files.find_folder(folder)
    await files.move(path, parent, name)
    await files.store(parent)
    return folder, "moved"


async def copy(files: Files, path: Path, form: Form) -> tuple[Path, str]:
    """Copy a file or folder."""
    folder, name = move_target(path, form)
    made = await files.copy(await files.find(path), await files.find_folder(folder), name)
    await files.store(made)
    return folder, "copied"


async def restore(files: Files, path: Path, form: Form) -> tuple[Path, str]:
    """Bring back an earlier version of a file."""
    await files.past.restore(path=text_of(path), item=int(form.text("item") or 0))
    return path, "restored"


ACTIONS: Final[dict[str, Callable[[Files, Path, Form], Awaitable[tuple[Path, str]]]]] = {
    "new-folder": new_folder,
    "delete": delete,
    "delete-selected": delete_selected,
    "move": move,
    "copy": copy,
    "restore": restore,
}


def _typed(name: str) -> bytes:
    return os.fsencode(name.strip())


def move_target(path: Path, form: Form) -> tuple[Path, bytes]:
    """The folder and the name that the user typed.

    What was not changed stays as it is: browsers cannot return all bytes and line breaks of a name.
    """
    folder, name = form.text("folder"), form.text("name")
    is_same_folder = folder == _in_field(text_of(path[:-1]))
    is_same_name = bool(path) and name == _in_field(text_of(path[-1:]))[1:]
    return path[:-1] if is_same_folder else names_in(folder), path[-1] if is_same_name else _typed(name)


def _in_field(text: str) -> str:
    """A path as a browser returns it from a text field."""
    return shown(os.fsencode(text)).replace("\r", "").replace("\n", "")


def make_change_routes(browser: Browser, upload_links: UploadLinks) -> APIRouter:
    """Routes for the forms."""
    router = APIRouter()

    @router.post("/files/{place}")
    @router.post("/files/{place}/{path:path}")
    async def change(request: Request) -> Response:
        """Do what a form asks for, and show the result."""
        place, path = where(request.scope["raw_path"])
        form = await form_of(request)
        try:
            if form.text("do") == "share":
                inode = await (await visit_of(request).files(place)).find(path)
                people = visit_of(request).device.people
                link = await share(people, place, inode, path, form)
                return await browser.show(request, place, path, link=link, has_details=True)
            if form.text("do") == "upload-link":
                link = await share_for_uploads(request, upload_links, place, path, form)
                return await browser.show(request, place, path, link=link, has_details=True)
            action = ACTIONS.get(form.text("do"))
            if action is None:
                raise Refused(Code.INVALID, "this page is outdated: load it again")
            folder, note = await action(await visit_of(request).files(place), path, form)
        except CloudVergeError as error:
            return await browser.show(
                request, place, path, message=error.message, status=status_of(error.code)
            )
        return RedirectResponse(url_of("files", place, folder) + (f"?note={note}" if note else ""), 303)

    @router.post("/zip/{place}")
    @router.post("/zip/{place}/{path:path}")
    async def selected(request: Request) -> Response:
        """The selected files and folders as one zip file."""
        place, path = where(request.scope["raw_path"])
        files = await visit_of(request).files(place)
        folder = await files.find_folder(path)
        names = (await form_of(request)).names("item") or [name for name, _ in await files.children(folder)]
        return Zip(files, names, folder, path[-1] if path else b"files")

    return router
