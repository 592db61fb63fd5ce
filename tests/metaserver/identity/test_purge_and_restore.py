"""A restore that meets a purge comes wholly before it, or is refused."""

import asyncio
import itertools
from contextlib import asynccontextmanager, suppress
from unittest.mock import patch

import pytest
from msgspec.structs import replace

from cloudverge_metaserver.database.database import Database
from cloudverge_metaserver.database.keptstates import by_chunk
from cloudverge_metaserver.namespace.versions import PastFiles
from cloudverge_metaserver.upkeep.history import purgereach
from cloudverge_metaserver.upkeep.history.purging import Purging
from cloudverge_protocol.errors import Code, Refused
from cloudverge_protocol.messages import Purge, Trash, Versions
from cloudverge_protocol.moments import DELETED, at_moment, moment_of, present
from cloudverge_protocol.operations import CloneRange, Rmdir, Setxattr, Unlink
from cloudverge_protocol.retention import POLICY
from tests.fixtures.wiring import ignore
from tests.metaserver.conftest import NOW_NS, identity, keep_history

pytestmark = pytest.mark.anyio
SIZES = 10, 20, 30
FOLDER = 0o40755
KINDS = {
    "a desktop's trash": {"full": False, "only_own": True},
    "the whole trash": {"full": False},
    "cv purge": {"full": True},
}


class Team:
    """Ann deletes and purges, and Bob restores."""

    def __init__(self, world, space):
        self.world, self.space, self.past = world, space, PastFiles(world.database, POLICY)
        self.step = Purging(world.database, ignore).step

    async def start(self):
        self.ann, self.bob = [await self.world.open(identity(self.space, device=number)) for number in (1, 2)]
        await keep_history(self.world, self.space)
        return self

    async def delete_a_file(self, folder=1, name=b"doc"):
        """It has had each of ``SIZES``."""
        ann, made = self.ann, self.ann.create(folder, name)
        for server in self.world.keys:
            await self.world.beat(server)
        (grant,) = await ann.allocate()
        await ann.do(made, Setxattr(made.ino, b"user.tag", b"red", 0, NOW_NS))
        for size in SIZES:
            await ann.do(ann.write(made.ino, grant, size), receipts=ann.receipts(grant, size))
        assert not (await ann.do(Unlink(folder, name, made.ino, False, NOW_NS, True))).refused_code
        return made.ino

    async def request(self, kind):
        """For the only entry of the trash."""
        (entry,) = (await self.past.trash(self.ann.who, Trash(self.space))).deleted
        until = await self.world.value("select seq from meta.spaces where space = $1", self.space)
        form = Purge(self.space, self.ann.opened.session, (present(entry.inode.ino),), False)
        return replace(
            form, items=(entry.item,), until=0 if "only_own" in KINDS[kind] else until, **KINDS[kind]
        )

    def copy_of(self, ino, folder=1, name=b"doc", mode=0o100644):
        return self.bob.create(folder, name, mode, like=at_moment(ino, DELETED))

    async def earlier_sizes(self, folder=1, name=b"doc"):
        listed = await self.past.versions(self.ann.who, Versions(self.space, folder, name, follows=True))
        return {each.inode.size for each in listed.versions if moment_of(each.inode.ino)} - {0}

    async def contents(self, ino):
        """The stored bytes, and the number of extended attributes."""
        query = "select packed from meta.extents where space = $1 and ino = $2"
        stored = by_chunk(row[0] for row in await self.world.sql(query, self.space, ino)).total()
        query = "select count(*) from meta.xattrs where space = $1 and ino = $2"
        return stored, await self.world.value(query, self.space, ino)

    async def purge_around(self, message, place, *ops):
        """Bob sends ``ops`` before this write of the step. Returns his reply, or None if the step has fewer."""
        database, count, sent = self.world.database, itertools.count(), []
        purger, on_space, turn, is_held_up = (
            asyncio.current_task(),
            database.on_space,
            Database._turn,
            asyncio.Event(),
        )

        def watched_turn(_, key):
            if key in database._turns and database._turns[key].locked():
                is_held_up.set()
            return turn(database, key)

        @asynccontextmanager
        async def interleaved(*arguments):
            if asyncio.current_task() is purger and next(count) == place:
                sent.append(asyncio.create_task(self.bob.do(*ops)))
                sent[0].add_done_callback(lambda _: is_held_up.set())
                await is_held_up.wait()
            async with on_space(*arguments) as connection:
                yield connection

        with patch.object(database, "on_space", interleaved), patch.object(Database, "_turn", watched_turn):
            with suppress(Refused):
                await self.step(self.ann.who, message)
            return await sent[0] if sent else None


async def test_a_restore_waits_for_a_step_that_has_checked_its_entry_and_is_then_refused(world):
    team = await Team(world, 1).start()
    copy = team.copy_of(await team.delete_a_file())
    reply = await team.purge_around(await team.request("a desktop's trash"), 0, copy)
    assert (reply.refused_code, await team.earlier_sizes()) == (Code.STALE, set())


async def test_other_changes_do_not_wait_for_a_step(world):
    team = await Team(world, 1).start()
    async with world.database.turn_of_past(team.space):
        assert not (await team.bob.do(team.bob.create(1, b"new"))).refused_code


@pytest.mark.slow
@pytest.mark.parametrize("kind", KINDS)
async def test_a_restore_during_a_step_of_a_purge_is_refused_or_has_all_versions(world, kind):
    for place in itertools.count():
        team = await Team(world, place + 1).start()
        copy = team.copy_of(await team.delete_a_file())
        if (reply := await team.purge_around(await team.request(kind), place, copy)) is None:
            break
        if reply.refused_code:
            assert (reply.refused_code, await team.earlier_sizes()) == (Code.STALE, set())
        else:
            assert (await team.contents(copy.ino), await team.earlier_sizes()) == ((30, 1), set(SIZES))
    assert place > 8


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["the whole trash", "cv purge"])
async def test_a_restore_in_place_during_a_step_of_a_purge_is_refused_or_has_all_bytes(world, kind):
    refusals = set()
    for place in itertools.count():
        team = await Team(world, place + 1).start()
        source, target = at_moment(await team.delete_a_file(), DELETED), team.bob.create(1, b"other")
        await team.bob.do(target)
        clone = CloneRange(source, 0, 30, target.ino, 0, NOW_NS)
        if (reply := await team.purge_around(await team.request(kind), place, clone)) is None:
            break
        refusals.add(bool(reply.refused_code))
        assert await team.contents(target.ino) == (0 if reply.refused_code else 30, 0)
    assert refusals == {False, True}


@pytest.mark.parametrize("is_deleted_again", [False, True])
@pytest.mark.parametrize(
    ("kind", "code"), [("a desktop's trash", Code.STALE), ("the whole trash", Code.NOT_FOUND)]
)
async def test_an_entry_that_was_restored_since_it_was_listed_keeps_its_versions(
    world, kind, code, is_deleted_again
):
    team = await Team(world, 1).start()
    copy, message = team.copy_of(await team.delete_a_file()), await team.request(kind)
    await team.bob.do(copy)
    if is_deleted_again:
        await team.bob.do(Unlink(1, b"doc", copy.ino, False, NOW_NS, True))
    with pytest.raises(Refused) as refusal:
        await team.step(team.ann.who, message)
    assert (refusal.value.code, await team.earlier_sizes()) == (code, set(SIZES))


@pytest.mark.parametrize("kind", ["a desktop's trash", "the whole trash"])
async def test_the_purge_of_a_folder_in_the_trash_ends_when_the_folder_is_restored(world, kind):
    team = await Team(world, 1).start()
    folder = team.ann.create(1, b"top", FOLDER)
    await team.ann.do(folder)
    _, last = [await team.delete_a_file(folder.ino, name) for name in (b"a", b"b")]
    await team.ann.do(Rmdir(1, b"top", folder.ino, False, NOW_NS, True))
    message, back = await team.request(kind), team.copy_of(folder.ino, name=b"top", mode=FOLDER)
    with patch.object(purgereach, "STEP_NAMES", 1):
        after = (await team.step(team.ann.who, message)).last
        assert not (await team.bob.do(back, team.copy_of(last, back.ino, b"b"))).refused_code
        with pytest.raises(Refused):
            await team.step(team.ann.who, replace(message, after=after))
    assert await team.earlier_sizes(back.ino, b"b") == set(SIZES)
