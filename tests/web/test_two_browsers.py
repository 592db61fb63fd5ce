"""Two browsers or apps that work in one folder at the same time."""

from collections.abc import AsyncIterator
from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest
import trio

from cloudverge_client.api.files import Files
from cloudverge_client.api.upload import NewFile
from cloudverge_web.devices import Place
from cloudverge_web.pages.browse import Browser
from cloudverge_web.pages.changes import delete_selected
from cloudverge_web.pages.forms import Form
from cloudverge_web.pages.rendering import Pages
from cloudverge_web.visits import Visit
from tests.client.conftest import Mounts

pytestmark = pytest.mark.trio


@pytest.fixture
async def mounts(tmp_path) -> AsyncIterator[Mounts]:
    """An open space on a server in memory."""
    mounts = Mounts(tmp_path)
    await mounts.start()
    async with trio.open_nursery() as nursery:
        await nursery.start(mounts.vfs.run)
        yield mounts
        nursery.cancel_scope.cancel()


@pytest.fixture
def files(mounts) -> Files:
    """The same as the web server uses it for a guest, who has no trash."""
    return Files(SimpleNamespace(vfs=mounts.vfs, session=SimpleNamespace(confined=True)), 1)


async def test_selected_files_are_deleted_although_another_browser_has_deleted_one_of_them(mounts, files):
    for name in (b"a", b"c", b"kept"):
        await mounts.file(1, name)
    await delete_selected(files, (), Form([("item", name) for name in "abc"]))
    assert await mounts.names(1) == [b".", b"..", b"kept"]


async def test_a_search_shows_the_other_files_if_one_is_deleted_meanwhile(mounts, files):
    inode = await mounts.file(1, b"found")
    visit, found = object.__new__(Visit), AsyncMock(return_value={inode.ino: "/found", 999_999: "/fallen"})
    visit.who = SimpleNamespace(user="ann", admin=False)
    visit.device = SimpleNamespace(people=SimpleNamespace(ticket=AsyncMock(), search=found))
    visit.files, visit.places = AsyncMock(return_value=files), AsyncMock(return_value=[])  # type: ignore[method-assign]
    answer = await Browser(Pages()).search(visit, Place(1), "f")
    assert b"/files/1/found" in answer.body


async def test_two_uploads_with_one_name_both_succeed(mounts, files):
    async def upload(data: bytes) -> None:
        new = await NewFile.begin(files, await files.find(()))
        await new.write(data)
        assert (await new.finish(b"photo.jpg")).size == len(data)

    async with trio.open_nursery() as nursery:
        for size in range(1, 6):
            nursery.start_soon(upload, b"x" * size)
    assert await mounts.names(1) == [b".", b"..", b"photo.jpg"]
