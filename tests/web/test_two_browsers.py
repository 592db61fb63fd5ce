"""Two browsers or apps that work in one folder at the same time."""

from collections.abc import AsyncIterator
from types import SimpleNamespace

import pytest
import trio

from cloudverge_client.api.files import Files
from cloudverge_client.api.upload import NewFile
from cloudverge_client.space.revoked import Eviction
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
    mounts.kill()


@pytest.fixture
def files(mounts) -> Files:
    """The same as the web server uses it for a guest, who has no trash."""
    return Files(
        SimpleNamespace(eviction=Eviction(), vfs=mounts.vfs, session=SimpleNamespace(confined=True)), 1
    )


async def test_two_uploads_with_one_name_both_succeed(mounts, files):
    async def upload(data: bytes) -> None:
        new = await NewFile.begin(files, await files.find(()))
        await new.write(data)
        assert (await new.finish(b"photo.jpg")).size == len(data)

    async with trio.open_nursery() as nursery:
        for size in range(1, 6):
            nursery.start_soon(upload, b"x" * size)
    assert await mounts.names(1) == [b".", b"..", b"photo.jpg"]
