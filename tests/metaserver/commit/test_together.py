"""Saves take one statement, and those of several spaces one transaction, without a change of any answer."""

import asyncio

import pytest
from msgspec.structs import replace

from cloudverge_metaserver.commit.recentrows import KeptSpaces
from cloudverge_protocol.errors import Code, Unavailable
from cloudverge_protocol.operations import Link, Rename
from tests.metaserver.conftest import NOW_NS

pytestmark = pytest.mark.anyio
SPACES = 6


@pytest.fixture
async def mounts(world, make_identity):
    """One for each space. Each has a file "old" that the metaserver does not remember."""
    found = [await world.open(make_identity(space=n, user=n)) for n in range(1, SPACES + 1)]
    for mount in found:
        mount.old = mount.create(1, b"old")
        await mount.do(mount.old)
    world.kept = KeptSpaces()
    for mount in found:
        mount.first = mount.create(1, b"first")
        await mount.do(mount.first)
    return found


async def transactions_of(world, name):
    rows = await world.sql("select xmin::text from meta.dentries where name = $1", name)
    return len(rows), len({row[0] for row in rows})


async def test_new_files_of_several_spaces_are_one_transaction(world, mounts):
    replies = await asyncio.gather(*(mount.do(mount.create(1, b"new")) for mount in mounts))
    assert [reply.seqs for reply in replies] == [(3,)] * SPACES
    assert await transactions_of(world, b"new") == (SPACES, 1)


async def test_a_name_that_exists_is_refused_and_the_other_spaces_commit(world, mounts):
    ops = [mount.create(1, b"new" if number else b"old") for number, mount in enumerate(mounts)]
    replies = await asyncio.gather(*(mount.do(op) for mount, op in zip(mounts, ops, strict=True)))
    assert [reply.refused_code for reply in replies] == [Code.EXISTS] + [0] * (SPACES - 1)
    assert (await transactions_of(world, b"new"))[0] == SPACES - 1
    assert await world.value("select count(*) from meta.oplog") == 3 * SPACES - 1
    assert (
        await world.value("select ino from meta.dentries where space = 1 and name = 'old'")
        == mounts[0].old.ino
    )


async def test_no_operation_overwrites_a_row_that_was_presumed_absent(world, mounts):
    create, link, rename = mounts[:3]
    rows = (
        "select space, name, ino, mode from meta.dentries join meta.inodes using (space, ino) order by 1, 2"
    )
    before = await world.sql(rows)
    again = replace(create.create(1, b"other", 0o100600), ino=create.old.ino)
    assert (await create.do(again)).refused_code == Code.INVALID
    assert (
        await link.do(Link(link.first.ino, 1, b"old", next(link.ids), NOW_NS))
    ).refused_code == Code.EXISTS
    moved = Rename(
        parent=1, name=b"first", new_parent=1, new_name=b"old", ino=rename.first.ino, target=0,
        dentry=next(rename.ids), other=0, flags=0, keep=False, now_ns=NOW_NS,
    )  # fmt: skip
    assert (await rename.do(moved)).refused_code == Code.STALE
    assert await world.sql(rows) == before


async def test_a_space_that_another_process_has_locked_delays_no_other(world, mounts):
    async with world.database.transaction() as other:
        await other.execute("update meta.spaces set revision = revision + 1 where space = 1")
        locked, *free = [asyncio.ensure_future(mount.do(mount.create(1, b"new"))) for mount in mounts]
        async with asyncio.timeout(8):
            await asyncio.gather(*free)
        assert not locked.done()
    assert (await locked).seqs == (3,)


async def test_a_group_whose_connection_is_lost_is_applied_once_when_it_is_sent_again(world, mounts):
    batches = [mount.entries([mount.create(1, b"new")]) for mount in mounts]
    async with world.database.transaction() as other:
        await other.execute("select 1 from meta.inodes where space = $1 and ino = 1 for update", SPACES)
        sent = asyncio.gather(
            *map(lambda m, b: m.send(b), mounts, batches, strict=False), return_exceptions=True
        )
        end = "select pg_terminate_backend(pid) from pg_locks where pg_backend_pid() = any(pg_blocking_pids(pid))"
        while not await other.fetch(end):  # noqa: ASYNC110
            await asyncio.sleep(0.01)
        assert all(isinstance(result, Unavailable) for result in await sent)
    replies = await asyncio.gather(*map(lambda m, b: m.send(b), mounts, batches, strict=False))
    assert [reply.seqs for reply in replies] == [(3,)] * SPACES
