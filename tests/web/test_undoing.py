"""Undo beside another device, on a server in memory."""

from types import SimpleNamespace

import pytest

from cloudverge_client.api.upload import NewFile
from cloudverge_web.devices import Place
from cloudverge_web.pages import undoing
from cloudverge_web.pages.selections import Selection
from tests.web import test_two_browsers

pytestmark = pytest.mark.trio
mounts, files = test_two_browsers.mounts, test_two_browsers.files


async def save(files, folder, name, data):
    new = await NewFile.begin(files, folder)
    try:
        await new.write(data)
        return await new.finish(name, 255)
    finally:
        await new.close()


async def test_what_is_saved_during_an_undo_stays_where_something_was_deleted_earlier(files, monkeypatch):
    root, earlier = await files.find(()), (b"untouched", b"changed", b"replaced", b"filled")

    async def restore_beside_a_writer(files, items, made=None):
        rows = [await save(files, root, name, b"old") for name in earlier[:2]]
        rows.append(await files.make_folder(root, b"filled"))
        ({} if made is None else made).update({row.ino: row for row in rows})
        for folder, name in ((root, b"changed"), (root, b"replaced"), (rows[-1], b"new")):
            await save(files, folder, name, b"the only copy")

    async def files_of(place):
        return files

    monkeypatch.setattr(undoing, "undelete", restore_beside_a_writer)
    selection = Selection(Place(1), (), {}, trashed=tuple((name,) for name in earlier))
    await undoing.undo(SimpleNamespace(files=files_of, forget_places=lambda: None), None, selection)
    assert sorted(name for name, _ in await files.children(root)) == [b"changed", b"filled", b"replaced"]
