"""The network goes while the rows of uncommitted changes are rebuilt, because the metaserver has refused a change."""

from contextlib import suppress

import pytest
import trio

from cloudverge_client.operations.filesystem import SetattrRequest
from cloudverge_protocol.errors import CloudVergeError, Code, Unavailable
from tests.fixtures.fakespace import assert_same, contents_of

pytestmark = pytest.mark.trio


@pytest.mark.parametrize("failing_load", [1, 2, 3])
async def test_new_files_and_their_bytes_survive_a_network_failure_after_a_refusal(
    mounts, root, clock, monkeypatch, failing_load
) -> None:
    vfs = await mounts.start()
    refused, folder = [(await vfs.mkdir(1, name, 0o755, root)).ino for name in (b"refused", b"folder")]
    await mounts.settle()
    mounts.server.refuse = lambda entry: (
        (Code.STALE, "no") if getattr(entry.op, "ino", 0) == refused else None
    )
    load, batch, loads = mounts.meta.load, mounts.meta.batch, []

    async def load_or_fail(request):
        loads.append(request)
        if len(loads) == failing_load:
            raise Unavailable(Code.UNREACHABLE, "the network has gone")
        return await load(request)

    async def batch_or_fail(request):
        if loads and trio.current_time() < 5:
            raise Unavailable(Code.UNREACHABLE, "the database is away")
        return await batch(request)

    monkeypatch.setattr(mounts.meta, "load", load_or_fail)
    monkeypatch.setattr(mounts.meta, "batch", batch_or_fail)
    async with trio.open_nursery() as nursery:
        await nursery.start(vfs.run)
        await vfs.setattr(refused, SetattrRequest(mode=0o700), root)
        await mounts.file(refused, b"lost", b"saved in the recovery folder")
        ino = (await mounts.file(folder, b"new", b"bytes")).ino
        for _ in range(5):
            await trio.sleep(2)
            with suppress(CloudVergeError):
                await vfs.content.upload_all()
        nursery.cancel_scope.cancel()
    assert contents_of(mounts.server, mounts.disk, ino) == b"bytes"
    assert await mounts.names(folder) == [b".", b"..", b"new"]
    assert not vfs.spilled()
    await assert_same(vfs, mounts.server, mounts.disk)
