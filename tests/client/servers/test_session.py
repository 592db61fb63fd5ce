"""A session with a played metaserver: opening, renewing, losing the lease, and ids."""

import itertools

import pytest
import trio

from cloudverge_protocol.errors import Code, Denied, Unavailable
from tests.client.servers.conftest import LEASE_S, refusal

pytestmark = pytest.mark.trio


async def test_opening_tells_rights_and_room(autojump_clock, session, meta):
    with pytest.raises(Unavailable):
        session.ref()
    await session.open()
    assert (session.session, session.incarnation, session.replicas) == (5, 1, 2)
    assert (session.used_bytes, session.free_bytes, session.quota_bytes) == (50, 1000, 100)
    assert session.state == "EXCLUSIVE"
    assert not session.read_only
    session.note_use(450, 1, 1001)
    assert session.free_bytes == 600
    session.note_use(20, 1, 1002)
    assert session.free_bytes == 600, "what was removed is room only when the servers say so"


async def test_an_answer_that_was_overtaken_does_not_tell_what_is_used(autojump_clock, session, meta):
    await session.open()
    session.note_use(90, 2, 1002)
    session.note_use(60, 1, 1001)
    await session.ask_promise()  # which tells 50, as of an earlier seq
    assert (session.used_bytes, session.used_inodes) == (90, 2)


async def test_opening_waits_for_servers_that_start(autojump_clock, session, meta):
    meta.opening_errors = [Unavailable(Code.UNREACHABLE, "not yet")] * 5
    await session.open()
    assert session.incarnation == 1


async def test_opening_gives_up_when_no_server_ever_comes(autojump_clock, session, meta):
    meta.opening_errors = [Unavailable(Code.UNREACHABLE, "not yet")] * 10_000
    started = trio.current_time()
    with pytest.raises(Unavailable):
        await session.open(wait_s=10)
    assert trio.current_time() - started < 15


async def test_a_mount_that_only_reads_becomes_the_active_one_for_changes_of_before(
    autojump_clock, session, meta
):
    meta.read_only = True
    reopened = []
    session.on_reopened(lambda: reopened.append(session.incarnation))
    await session.open()
    assert (session.state, session.read_only) == ("NONE", True)
    meta.read_only = False
    await session.take_lease()
    assert (session.state, session.read_only, reopened) == ("EXCLUSIVE", False, [2])
    meta.opening_errors = [refusal()]
    with pytest.raises(Denied, match="not on the servers yet, and the space takes no changes"):
        await session.take_lease()


async def test_the_lease_is_renewed_every_third_of_it(autojump_clock, session, meta, nursery):
    await session.open()
    nursery.start_soon(session.run)
    await trio.sleep(10 * LEASE_S)
    times = [at for at, _ in meta.renewals]
    gaps = [later - earlier for earlier, later in itertools.pairwise(times)]
    assert max(gaps) <= LEASE_S / 3 + 0.01


def gaps_of(meta):
    return [later - earlier for (earlier, _), (later, _) in itertools.pairwise(meta.renewals)]


async def test_who_only_reads_asks_every_second_and_tells_how_far_the_space_is(
    autojump_clock, session, meta, nursery
):
    meta.read_only, meta.lease_s, seqs = True, 30.0, []
    session.on_seq(seqs.append)
    await session.open()
    nursery.start_soon(session.run)
    for meta.seq in (3, 3, 8):
        await trio.sleep(5)
    assert session.read_only
    assert max(gaps_of(meta)) <= 1.01
    assert sorted(set(seqs)) == [0, 3, 8]
    assert session.seq_now == 8


async def test_who_writes_asks_often_however_long_the_lease_is(autojump_clock, session, meta, nursery):
    meta.lease_s = 60.0
    await session.open()
    nursery.start_soon(session.run)
    for meta.seq in range(1, 7):
        await trio.sleep(5)
    assert max(gaps_of(meta)) <= 2.01
    assert len(meta.renewals) <= 20, "but not all the time"


async def test_who_writes_asks_less_often_until_the_space_changes(autojump_clock, session, meta, nursery):
    meta.lease_s = 10.0
    await session.open()
    nursery.start_soon(session.run)
    await trio.sleep(60)
    assert gaps_of(meta)[-1] == max(gaps_of(meta)) == 3
    meta.seq += 1
    await trio.sleep(10)
    assert gaps_of(meta)[-1] == 2


async def test_without_an_answer_the_lease_runs_out_and_comes_back(autojump_clock, session, meta, nursery):
    await session.open()
    nursery.start_soon(session.run)
    meta.renewal_error = Unavailable(Code.UNREACHABLE, "away")
    await trio.sleep(LEASE_S - 0.5)
    assert not session.offline
    await trio.sleep(2)
    assert session.offline
    assert session.state == "DORMANT"
    assert not session.read_only
    meta.renewal_error = None
    await trio.sleep(2)
    assert session.state == "EXCLUSIVE"
    assert session.incarnation == 1


async def test_a_lost_lease_is_opened_again_and_told(autojump_clock, session, meta, nursery):
    told = []
    session.on_reopened(lambda: told.append(session.incarnation))
    await session.open()
    first = session.take_id()
    nursery.start_soon(session.run)
    meta.renewal_error = Denied(Code.FENCED, "replaced")
    await trio.sleep(LEASE_S / 3 + 0.1)
    meta.renewal_error = None
    await trio.sleep(1)
    assert session.incarnation > 1
    assert told[-1] == session.incarnation
    assert session.take_id() > first + 16000


async def test_a_session_that_is_refused_is_read_only_until_it_opens_again(
    autojump_clock, session, meta, nursery
):
    await session.open()
    nursery.start_soon(session.run)
    meta.renewal_error = Denied(Code.FENCED, "replaced")
    meta.opening_errors = [refusal()] * 5
    await trio.sleep(LEASE_S)
    assert session.read_only
    assert session.trouble == refusal().message
    assert session.state == "DORMANT"
    meta.renewal_error = None
    await trio.sleep(30)
    assert not session.read_only
    assert session.state == "EXCLUSIVE"


async def test_ids_are_fetched_ahead_and_never_given_twice(autojump_clock, session, meta, nursery):
    await session.open()
    nursery.start_soon(session.run)
    taken = []
    for _ in range(60_000):
        await session.ensure_ids(2)
        taken.append(session.take_id())
    assert len(set(taken)) == len(taken)


async def test_without_ids_the_caller_hears_why(autojump_clock, session, meta):
    await session.open()
    meta.ids_error = Unavailable(Code.UNREACHABLE, "away")
    for _ in range(16384):
        session.take_id()
    with pytest.raises(Unavailable):
        session.take_id()
    with pytest.raises(Unavailable):
        await session.ensure_ids(1)


async def test_a_renewal_that_is_due_during_the_close_does_not_open_the_session_again(
    session, meta, nursery, autojump_clock
):
    async def close_with_a_late_reply(ref):
        meta.renewal_error = Denied(Code.FENCED, "the session is closed")
        await trio.sleep(LEASE_S)

    meta.close_session = close_with_a_late_reply
    await session.open()
    await nursery.start(session.run)
    await session.close()
    await trio.sleep(10 * LEASE_S)
    assert len(meta.openings) == 1
