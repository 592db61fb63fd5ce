"""The metaserver opens the session of a running mount again, and another device has changed files meanwhile."""

import pytest
import trio

from cloudverge_client.space.vfs import OUTDATED
from cloudverge_protocol.operations import Create, Entry
from tests.fixtures.waiting import until

pytestmark = pytest.mark.trio


def by_another(mounts, op) -> None:
    """Another device makes this change."""
    mounts.server.commit(Entry(77, 1, op), session=99)


async def test_a_mount_continues_with_new_entry_numbers_after_its_session_is_opened_again(
    mounts, root, clock
) -> None:
    vfs = await mounts.start()
    async with trio.open_nursery() as nursery:
        await nursery.start(vfs.run)
        await vfs.mkdir(1, b"a", 0o755, root)
        mounts.rights.reopen()
        by_another(mounts, Create(1, b"theirs", 5000, 5001, 0o100600, 1, 1, 5))
        await vfs.mkdir(1, b"b", 0o755, root)
        await vfs.sync()
        await trio.sleep(3)
        assert await mounts.names(1) == [b".", b"..", b"a", b"b", b"theirs"]
        nursery.cancel_scope.cancel()
    assert mounts.server.applied == [(1, 1), (2, 1)]
    assert mounts.server.closed == [1]


async def test_a_session_opened_again_reports_a_problem_until_changes_by_others_are_read(mounts) -> None:
    vfs = await mounts.start()
    async with trio.open_nursery() as nursery:
        await nursery.start(vfs.run)
        by_another(mounts, Create(1, b"theirs", 5000, 5001, 0o100600, 1, 1, 5))
        mounts.rights.reopen()
        assert vfs.status()["degraded"] == [OUTDATED]
        await until(lambda: not vfs.status()["degraded"])
        assert await mounts.names(1) == [b".", b"..", b"theirs"]
        nursery.cancel_scope.cancel()
