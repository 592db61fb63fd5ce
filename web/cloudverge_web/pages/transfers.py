"""Moves or copies a selection to a folder, and moves it back. Nothing is replaced: a name in use gets a number."""

from cloudverge_client.api.files import Files, Path, unless_gone
from cloudverge_client.api.transfer import Destination, transfer
from cloudverge_client.api.upload import free_name
from cloudverge_client.pacing import paced
from cloudverge_protocol.errors import CloudVergeError, Code, Refused, make_error
from cloudverge_protocol.ids import ROOT_INODE
from cloudverge_protocol.inodes import Inode
from cloudverge_protocol.translation import _, translated
from cloudverge_web.devices import Place
from cloudverge_web.pages.rendering import notice_url
from cloudverge_web.pages.selections import Selection, Selections, relocated
from cloudverge_web.views import url_of
from cloudverge_web.visits import Visit


async def transfer_all(
    visit: Visit,
    selections: Selections,
    selection: Selection,
    place: Place,
    path: Path,
    *,
    is_move: bool,
    then: str,
) -> str:
    """Returns the address ``then``, with a note about the result."""
    selection = await relocated(visit, selection)
    source, target = await visit.files(selection.place), await visit.files(place)
    root = (await visit.ticket(place)).root if place.grant else None
    to, items, arrived = Destination(target, path, root or ROOT_INODE), dict[bytes, int](), list[Path]()
    folders = await source.find_folder(selection.folder), await target.find_folder(path)
    with source.noticing_refusals(), target.noticing_refusals():
        try:
            async for name in paced(selection.items):
                inode = None
                with unless_gone():  # it was deleted meanwhile, or moved by an earlier attempt
                    inode = await source.find((*selection.folder, name))
                if inode is None:
                    continue
                if is_move:
                    await visit.check_unlocked(source, (*selection.folder, name))
                arrived.append(
                    (*path, await transfer(source, (*selection.folder, name), to, is_move=is_move))
                )
                items[name] = inode.ino
        except CloudVergeError as error:
            done = {"error": translated(error.message), "some": len(items), "all": len(selection.items)}
            message = (
                _("%(error)s. Before that, %(some)s of %(all)s were moved", **done)
                if is_move
                else _("%(error)s. Before that, %(some)s of %(all)s were copied", **done)
            )
            raise make_error(error.code, message if items else error.message) from None
        finally:
            await target.store(folders[1])
            if is_move:
                await source.store(folders[0])
    if not items:
        return notice_url(then, "already-gone")
    undo = ""
    # After a move to another space, the items are copies, and the originals are in the trash.
    if is_move and place == selection.place and path != selection.folder:
        undo = selections.add(visit.who.key, selection._replace(items=items, moved=tuple(arrived)))
    numbered = sum(name != now[-1] for name, now in zip(items, arrived, strict=True))
    return notice_url(then, "moved" if is_move else "copied", len(items), undo=undo, numbered=numbered)


async def move_back(visit: Visit, selection: Selection) -> str:
    """Undo a move. Returns the address of the page with the result."""
    files, count, numbered = await visit.files(selection.place), 0, 0
    folder = await files.find_folder(selection.folder)
    with files.noticing_refusals():
        try:
            async for (name, ino), now in paced(zip(selection.items.items(), selection.moved, strict=True)):
                with unless_gone():
                    await visit.check_unlocked(files, now)
                    numbered += await _move_if_same(files, now, ino, folder, name) != name
                    count += 1
        finally:
            await files.store(folder)
    note = "moved-back" if count == len(selection.items) else "not-all-back"
    return notice_url(url_of("files", *selection[:2]), note, count, numbered=numbered)


async def _move_if_same(files: Files, path: Path, ino: int, folder: Inode, name: bytes) -> bytes:
    """Returns the new name. Raises Refused(NOT_FOUND) if somebody has put another file at ``path``."""
    parent = await files.find(path[:-1])

    def check() -> None:
        there = files.held(parent.ino, path[-1])
        if there is None or there.ino != ino:
            raise Refused(Code.NOT_FOUND, "this was moved, replaced or deleted in the meantime")

    name = await files.fs.runner.change(free_name, files, folder.ino, name)
    await files.move(path, folder, name, check=check)
    return name
