"""The versions of folders. An app lists only folders whose version has changed since its last list."""

import pytest

from cloudverge_client.api.treeversions import TreeVersions
from cloudverge_protocol.errors import Code
from cloudverge_protocol.operations import Unlink
from tests.client.conftest import Mounts


@pytest.mark.trio
async def test_an_app_lists_a_folder_again_after_the_servers_have_refused_to_delete_a_file(tmp_path):
    """Else it would never get back the copy that it has deleted."""
    mounts = Mounts(tmp_path)
    vfs = await mounts.start()
    await mounts.file(1, b"kept")
    await mounts.settle()
    versions = TreeVersions(vfs)
    mounts.server.refuse = lambda entry: (Code.STALE, "no") if isinstance(entry.op, Unlink) else None
    await vfs.unlink(1, b"kept")
    without = await versions.of(1)
    assert b"kept" not in await mounts.names(1)
    await mounts.settle()
    assert b"kept" in await mounts.names(1)
    assert await versions.of(1) != without
