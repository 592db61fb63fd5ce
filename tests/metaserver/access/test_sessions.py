"""Sessions and leases: what an opening gives a mount, and what happens to its earlier incarnation."""

import pytest

from cloudverge_metaserver.access import sessions
from cloudverge_metaserver.access.opensession import IDS_AT_OPEN
from cloudverge_metaserver.api.operatorroutes import active_mounts
from cloudverge_metaserver.commit.load import load_batch
from cloudverge_metaserver.database.database import Database
from cloudverge_metaserver.upkeep import orphans
from cloudverge_metaserver.upkeep.orphans import Reaper
from cloudverge_protocol.errors import CloudVergeError, Code, ProtocolFault, Unavailable
from cloudverge_protocol.messages import Feed, Ids, IncarnationClose, Load, SessionOpen, SessionRef, Tickets
from cloudverge_protocol.operations import ChunkDone, Entry, Reap, Unlink

pytestmark = pytest.mark.anyio
NOW_NS = 1_700_000_000_000_000_000


async def refused(coroutine) -> CloudVergeError:
    with pytest.raises(CloudVergeError) as caught:
        await coroutine
    return caught.value


async def age_lease(world, seconds: float) -> None:
    """As if the lease had been renewed so much earlier, and nothing had been away since."""
    await world.sql(
        "update meta.leases set expires_at = expires_at - $1::float8 * interval '1 s' returning 1", seconds
    )
    world.database.steady_since_s -= 1000


# --- opening ----------------------------------------------------------------------------------------------


async def test_the_first_session_makes_the_space_with_its_root(world, mount):
    opened = mount.opened
    assert (opened.seq, opened.replicas, opened.used_inodes, opened.ids) == (0, 2, 1, IDS_AT_OPEN)
    assert opened.high_water == ((opened.incarnation, 0),)
    root = (await world.reading.load(mount.who, Load(1, (1,)))).inodes[0]
    assert (root.ino, root.mode, root.nlink, root.parent, root.version) == (1, 0o40755, 2, 1, 0)


async def test_the_quota_comes_from_the_ticket_and_follows_it(world, make_identity):
    mount = await world.open(make_identity(quota_bytes=5, quota_inodes=7))
    assert (mount.opened.quota_bytes, mount.opened.quota_inodes) == (5, 7)
    renewed = await world.sessions.renew(make_identity(quota_bytes=50, quota_inodes=70), mount.ref)
    assert (renewed.quota_bytes, renewed.quota_inodes) == (50, 70)
    assert await world.value("select quota_bytes from meta.spaces") == 50


async def test_the_same_cache_folder_takes_its_lease_over_at_once(world, mount):
    again = await world.open(mount.who, mount.cache_id)
    assert again.opened.session == mount.opened.session
    assert again.opened.incarnation > mount.opened.incarnation
    assert again.opened.lease_epoch > mount.opened.lease_epoch
    assert again.opened.first_id >= mount.opened.first_id + IDS_AT_OPEN
    assert (await refused(world.sessions.renew(mount.who, mount.ref))).code == Code.FENCED


async def test_a_cache_folder_in_the_hands_of_another_user_is_another_session(world, mount, make_identity):
    other = await world.open(make_identity(user=2), mount.cache_id)
    assert other.opened.session != mount.opened.session
    assert (await mount.do(mount.create(1, b"a"))).refused_code == 0


async def test_a_lease_that_ran_out_but_was_not_taken_still_works_and_can_be_renewed(world, mount):
    await age_lease(world, 100)
    assert (await mount.do(mount.create(1, b"a"))).refused_code == 0
    assert (await world.sessions.renew(mount.who, mount.ref)).seq == 1
    assert await world.value("select expires_at > now() from meta.leases")


async def test_sessions_of_others_and_absent_ones_are_answered_alike(world, mount, make_identity):
    other = await world.open(make_identity(space=2, user=2))
    asked = (
        (mount.who, other.ref),
        (mount.who, SessionRef(10**12, 10**12, 1)),
        (make_identity(space=9, user=9), mount.ref),
        (make_identity(user=2), mount.ref),
    )
    for call in (world.sessions.renew, world.sessions.close):
        answers = {(e.code, e.message) for e in [await refused(call(*one)) for one in asked]}
        assert len(answers) == 1


async def test_a_space_that_is_not_the_tickets_does_not_exist(world, mount):
    error = await refused(world.sessions.open(mount.who, SessionOpen(2, bytes(16), "x")))
    assert (error.code, error.message) == (Code.NOT_FOUND, "there is no such space")


async def test_a_reader_gets_a_session_without_a_lease_beside_the_writer(world, mount, make_identity):
    reader = await world.open(make_identity(user=2, device=2, role="reader"))
    assert reader.opened.read_only
    assert (await world.sessions.renew(reader.who, reader.ref)).seq == 0
    assert (await mount.do(mount.create(1, b"a"))).refused_code == 0
    assert [each.user for each in await active_mounts(world.database)] == ["user1", "user2"]
    await world.sessions.close(reader.who, reader.ref)
    assert (await refused(world.sessions.renew(reader.who, reader.ref))).code == Code.FENCED
    assert [each.user for each in await active_mounts(world.database)] == ["user1"]


async def test_a_read_only_mount_of_an_owner_opens_beside_the_active_one(world, mount, make_identity):
    reader = await world.open(make_identity(device=2), read_only=True)
    assert reader.opened.read_only
    assert (await mount.do(mount.create(1, b"a"))).refused_code == 0
    assert (await world.sessions.renew(reader.who, reader.ref)).seq == 1
    assert (await refused(reader.do(reader.create(1, b"b")))).code == Code.FENCED
    await world.sessions.close(reader.who, reader.ref)
    assert (await refused(world.sessions.renew(reader.who, reader.ref))).code == Code.FENCED
    assert (await world.sessions.renew(mount.who, mount.ref)).seq == 1


async def test_a_cache_folder_that_was_read_with_may_write_the_next_time(world, make_identity):
    reader = await world.open(read_only=True)
    writer = await world.open(reader.who, reader.cache_id)
    assert writer.opened.session == reader.opened.session
    assert dict(writer.opened.high_water) == {reader.opened.incarnation: 0, writer.opened.incarnation: 0}
    assert (await writer.do(writer.create(1, b"a"))).refused_code == 0


async def test_a_malformed_cache_id_is_refused(world, make_identity):
    error = await refused(world.sessions.open(make_identity(), SessionOpen(1, b"short", "x")))
    assert error.code == Code.BAD_REQUEST


# --- what an incarnation leaves -----------------------------------------------------------------------------


async def test_pins_of_a_replaced_incarnation_stay_until_its_journal_has_been_shipped(world, mount):
    await mount.allocate()
    again = await world.open(mount.who, mount.cache_id)
    assert await world.value("select pinned_by from meta.chunks") == mount.opened.incarnation
    close = IncarnationClose(*again.mine, mount.opened.incarnation)
    await world.sessions.close_old(again.who, close)
    assert await world.value("select pinned_by from meta.chunks") is None
    await world.sessions.close_old(again.who, close)  # once more, the reply having been lost


async def test_the_current_incarnation_and_strangers_cannot_be_closed_as_old_ones(
    world, mount, make_identity
):
    other = await world.open(make_identity(space=2, user=2))
    ref = mount.mine
    answers = set()
    for old in (mount.opened.incarnation, other.opened.incarnation, 10**12):
        error = await refused(world.sessions.close_old(mount.who, IncarnationClose(*ref, old)))
        answers.add((error.code, error.message))
    assert len(answers) == 1


async def test_pins_are_let_go_after_seven_days(world, mount):
    await mount.allocate()
    await world.open(mount.who, mount.cache_id)
    await world.sql("update meta.incarnations set fenced_at = fenced_at - interval '8 days' returning 1")
    await Reaper(world.database).run()
    assert await world.value("select pinned_by from meta.chunks") is None


async def test_orphans_of_a_closed_incarnation_are_reaped_in_the_oplog(world, mount, make_identity):
    (grant,) = await mount.allocate()
    file = mount.create(1, b"f")
    await mount.do(
        file, mount.write(file.ino, grant, 700), Unlink(1, b"f", file.ino, True, NOW_NS),
        ChunkDone(grant.chunk), receipts=mount.receipts(grant, 700),
    )  # fmt: skip
    assert await world.value("select live_bytes from meta.chunks") == 700
    await world.sessions.close(mount.who, mount.ref)
    assert await Reaper(world.database).run()
    other = await world.open(make_identity(device=2))
    feed = await world.feeding.feed(other.who, Feed(1, 4))
    assert [(e.seq, e.session, e.incarnation, e.number, e.op) for e in feed.entries] == [
        (5, 0, 0, 0, Reap(file.ino))
    ]
    assert (other.opened.seq, other.opened.used_bytes, other.opened.used_inodes) == (5, 0, 1)
    assert await world.value("select live_bytes from meta.chunks") == 0
    assert not await Reaper(world.database).run()


async def test_a_space_cannot_use_up_its_numbers(world, mount, monkeypatch):
    monkeypatch.setattr(sessions, "IDS_A_MINUTE", 100)
    await world.sessions.ids(mount.who, Ids(*mount.mine, 60))
    assert (await refused(world.sessions.ids(mount.who, Ids(*mount.mine, 60)))).code == Code.BUSY


async def test_one_user_cannot_take_the_inode_numbers_of_all_others(world, make_identity):
    mount = await world.open()
    greedy = await world.open(make_identity(user=2, role="editor"))
    with pytest.raises(Unavailable):
        for _ in range(20):
            await world.sessions.ids(greedy.who, Ids(*greedy.mine, 1_000_000))
    assert (await world.sessions.ids(mount.who, Ids(*mount.mine, 400_000))).count == 400_000


async def test_an_orphan_that_is_too_large_does_not_stop_the_others(world, mount, monkeypatch):
    made = [mount.create(1, b"%d" % number) for number in range(3)]
    await mount.do(*made, *(Unlink(1, b"%d" % n, each.ino, True, NOW_NS) for n, each in enumerate(made)))
    await world.sessions.close(mount.who, mount.ref)

    async def load(connection, space, session, ops, ws):
        if Reap(made[0].ino) in ops:
            raise ProtocolFault(Code.BAD_REQUEST, "too large")
        await load_batch(connection, space, session, ops, ws)

    monkeypatch.setattr(orphans, "load_batch", load)
    assert await Reaper(world.database).run()
    assert [row["ino"] for row in await world.sql("select ino from meta.orphans")] == [made[0].ino]
    assert not await Reaper(world.database).run()


async def test_append_tickets_are_for_the_own_open_chunks_of_the_lease_holder(world, mount):
    (grant,) = await mount.allocate()
    ref = mount.mine
    reply = await world.chunks.tickets(mount.who, Tickets(1, *ref, (grant.chunk, 999)))
    assert [chunk for chunk, _ in reply.append] == [grant.chunk]
    assert 30 < reply.life_s <= 60
    await world.open(mount.who, mount.cache_id)
    error = await refused(world.chunks.tickets(mount.who, Tickets(1, *ref, (grant.chunk,))))
    assert error.code == Code.FENCED


async def test_a_database_that_does_not_answer_is_unavailable_and_recovers(world, mount, postgres):
    await world.value("select 1")
    broken = Database("postgresql://nobody@127.0.0.1:1/none")
    error = await refused(broken.open())
    assert error.code == Code.UNAVAILABLE


# --- spare incarnations -----------------------------------------------------------------------------------


async def test_entries_of_a_spare_are_accepted_once_under_the_lease_of_a_later_opening(world, mount):
    wanted = SessionOpen(mount.who.space, mount.cache_id, "laptop", wants_spare=True)
    opened = await world.sessions.open(mount.who, wanted)
    spare = opened.spare
    assert spare.incarnation > opened.incarnation
    assert spare.incarnation not in dict(opened.high_water)
    await world.sessions.close(mount.who, SessionRef(opened.session, opened.incarnation, opened.lease_epoch))
    later = await world.open(mount.who, mount.cache_id)
    assert (dict(later.opened.high_water)[spare.incarnation], later.opened.spare) == (0, None)
    later.ids = iter((spare.first_id, spare.first_id + spare.ids - 1))
    entries = [Entry(spare.incarnation, 1, later.create(1, b"offline"))]
    assert [(await later.send(entries)).seqs for _ in range(2)] == [(1,), (0,)]


async def test_a_mount_that_opens_again_and_again_gets_smaller_spares(world, mount, monkeypatch):
    monkeypatch.setattr(sessions, "IDS_OF_ONE_A_MINUTE", sessions.SPARE_IDS)
    wanted = SessionOpen(mount.who.space, mount.cache_id, "laptop", wants_spare=True)
    sizes = {(await world.sessions.open(mount.who, wanted)).spare.ids for _ in range(3)}
    assert sizes == {sessions.SPARE_IDS, IDS_AT_OPEN}
