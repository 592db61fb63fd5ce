"""Renewals from memory, through the frame routes and on a real database."""

import asyncio
from types import SimpleNamespace

import pytest
from msgspec.structs import replace

from cloudverge_metaserver.access import idlesessions
from cloudverge_metaserver.access.idlerows import EXPIRY, IdleRows
from cloudverge_metaserver.access.idlesessions import IdleSessions
from cloudverge_metaserver.activity import Activity
from cloudverge_metaserver.database.roster import SILENT_S
from cloudverge_metaserver.upkeep.orphans import Reaper
from cloudverge_protocol.errors import Code, Denied, Unavailable
from cloudverge_protocol.messages import Batch, FrameType
from tests.fixtures.waiting import until
from tests.fixtures.wiring import lone_routes

pytestmark = pytest.mark.anyio

LEASE_S, GIB = 10.0, 1 << 30


class Home:
    """A metaserver with a clock that the test sets. ``asked`` counts the renewals in the database."""

    def __init__(self, world):
        self.world, self.asked, self.now_s = world, 0, 0.0
        self.roster, self.activity = SimpleNamespace(members=("this one",), is_current=True), Activity()
        self.rows = IdleRows(world.database, "run", LEASE_S)
        self.idle = IdleSessions(self._ask, self.rows, self.roster, self.activity, LEASE_S)
        parts = world.database, world.sessions, world.chunks, world.reading, world.leasing
        self._routes = lone_routes(*parts, idle=self.idle)

    async def _ask(self, who, ref, is_idle):
        self.asked += 1
        return await self.world.sessions.renew(who, ref, is_idle)

    async def send(self, who, kind, message):
        return (await self._routes.answer(who, kind, message))[0]

    async def renew(self, mount, ref=None):
        return await self.send(mount.who, FrameType.SESSION_RENEW, ref or mount.ref)

    async def is_from_memory(self, mount, ref=None):
        asked = self.asked
        await self.renew(mount, ref)
        return asked == self.asked

    async def becomes_idle(self, mount, ref=None):
        return [await self.is_from_memory(mount, ref) for _ in range(6)][-1]

    async def age_stored_expiry(self):
        await self.world.sql("update meta.leases set expires_at = now() - interval '30 days'")

    async def left_s(self):
        query = f"select extract(epoch from {EXPIRY} - clock_timestamp())::float8 from meta.leases l"
        return await self.world.value(query)

    async def has_no_rows(self):
        return not await self.world.value("select count(*) from meta.idle_sessions")


@pytest.fixture
def home(world, monkeypatch):
    made = Home(world)
    monkeypatch.setattr(idlesessions, "uptime_s", lambda: made.now_s)
    return made


@pytest.fixture
async def mount(world, home):
    made = await world.open()
    assert await home.becomes_idle(made)
    await home.age_stored_expiry()
    return made


async def test_an_idle_session_needs_no_database_and_is_not_taken_for_lost(world, home, mount):
    for number in range(100):
        home.now_s += 2
        mount.who = replace(mount.who, exp=number)
        assert await home.is_from_memory(mount)
    world.database.steady_since_s -= 1000
    await Reaper(world.database).run()
    assert await home.left_s() > 0


async def test_an_idle_session_expires_when_its_renewals_stop(home, mount):
    home.now_s += LEASE_S
    running = asyncio.create_task(home.idle.run())
    await until(home.has_no_rows, "the row is deleted")
    running.cancel()
    assert -60 < await home.left_s() <= 0
    assert not await home.is_from_memory(mount)


async def test_a_new_metaserver_waits_for_every_lease_that_the_replaced_one_may_give(world, home, mount):
    began = await world.value("select now()")
    await IdleRows(world.database, "new run", 1.0).end_abandoned(lambda number: False)
    assert await home.has_no_rows()
    expires = await world.value("select expires_at from meta.leases")
    assert (expires - began).total_seconds() >= LEASE_S + SILENT_S
    home.roster.is_current = False
    assert not await home.is_from_memory(mount)


async def test_an_idle_reader_hears_of_a_commit_with_its_next_renewal(world, home, mount):
    reader = await world.open(read_only=True)
    assert await home.becomes_idle(reader)
    batch = Batch(*mount.mine, (), mount.entries([mount.create(1, b"new")]))
    committed = await home.send(mount.who, FrameType.BATCH, batch)
    assert (await home.renew(reader)).seq == committed.seq > 0


async def test_neither_a_stranger_nor_a_closed_session_gets_the_remembered_answer(home, mount):
    with pytest.raises(Denied):
        await home.send(replace(mount.who, sub="99"), FrameType.SESSION_RENEW, mount.ref)
    assert await home.becomes_idle(mount)
    await home.send(mount.who, FrameType.SESSION_CLOSE, mount.ref)
    for _ in range(2):
        with pytest.raises(Denied):
            await home.renew(mount)


async def test_no_answer_is_repeated_while_a_request_runs_that_could_fence_the_session(home, mount):
    home.idle.begin_change(mount.who)
    assert not await home.becomes_idle(mount)
    home.idle.end_change(mount.who)
    assert await home.becomes_idle(mount)


async def test_an_idle_session_keeps_its_part_of_the_owners_quota_until_it_has_answered(
    world, home, make_identity
):
    who = replace(make_identity(), owner=1, owner_quota_bytes=GIB)
    first = await world.open(who)
    assert await home.becomes_idle(first)
    await home.age_stored_expiry()
    second = await world.open(replace(who, space=2))
    assert (await home.renew(second, second.claim(GIB, 0))).promised_bytes == 1
    assert (await home.renew(first)).promised_bytes < GIB
    assert (await home.renew(second, second.claim(GIB, 0))).promised_bytes > 1
    home.roster.members = ("this one", "the home of another space")
    assert not await home.becomes_idle(first)


async def test_an_idle_session_hears_of_new_free_space(world, home, mount):
    for _ in range(2):
        await world.add_server()
    home.activity.note()
    home.now_s += 2
    assert (await home.renew(mount)).free_bytes > 0


async def test_a_newer_answer_for_an_idle_session_writes_nothing(world, home, mount):
    version = await world.value("select xmin::text from meta.leases")
    home.activity.note()
    home.now_s += 2
    assert not await home.is_from_memory(mount)
    assert await world.value("select xmin::text from meta.leases") == version


async def test_a_row_whose_insertion_got_no_answer_keeps_no_session_alive(world, home):
    async def add_and_fail(*arguments, add=home.rows.add):
        await add(*arguments)
        raise Unavailable(Code.UNAVAILABLE, "the answer is lost")

    home.rows.add = add_and_fail
    mount = await world.open()
    with pytest.raises(Unavailable):
        await home.becomes_idle(mount)
    running = asyncio.create_task(home.idle.run())
    await until(home.has_no_rows, "the row is deleted")
    running.cancel()
    del home.rows.add
    assert await home.becomes_idle(mount)


async def test_a_session_that_waits_for_the_quota_of_another_one_keeps_asking(world, home, make_identity):
    who = replace(make_identity(), owner=1, quota_bytes=GIB)
    await home.renew(await world.open(who))
    second = await world.open(who)
    assert not await home.becomes_idle(second, second.claim(1000, 0))
    await home.age_stored_expiry()
    assert (await home.renew(second, second.claim(1000, 0))).promised_bytes >= 1000
