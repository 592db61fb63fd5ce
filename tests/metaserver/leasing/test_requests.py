"""EVENTS, ACQUIRE and RELEASE: how mounts pass a space on, and what happens if one does not answer."""

import asyncio
import time
from types import SimpleNamespace

import pytest

from cloudverge_metaserver.leasing import fencing, folderleases, requests, spaceleases
from cloudverge_metaserver.leasing.folderleases import Wanted
from cloudverge_protocol.errors import Code, Denied, Unavailable
from cloudverge_protocol.messages import LEASE_WAIT_S, WHOLE_SPACE, Batch, Recall, Release
from cloudverge_protocol.operations import Reap, Unlink
from tests.fixtures.wiring import lone_leasing
from tests.metaserver.conftest import NOW_NS
from tests.metaserver.leasing.conftest import DOCS, MUSIC, NOW_S, let_expire, refused

pytestmark = pytest.mark.anyio
ALL = (WHOLE_SPACE,)
NOTHING_RECALLED = Recall(0, 0, ())


async def test_a_mount_alone_gets_the_whole_space_whatever_it_asks_for(device):
    ann = await device()
    reply = await ann.acquire(read=DOCS, wait_s=NOW_S)
    assert [unit for unit, _ in reply.change] == [WHOLE_SPACE]


async def test_a_reader_waits_until_the_holder_has_committed_and_gets_the_changes(world, device, monkeypatch):
    monkeypatch.setattr(spaceleases, "RECEIPT_S", 60.0)  # a slow commit does not make the holder silent
    ann, bob = await device(), await device()
    await ann.acquire(change=DOCS)
    waiting = asyncio.ensure_future(bob.acquire(read=DOCS))
    recall = await ann.recalled()
    assert (recall.kind, recall.units) == (1, DOCS), "the holder may go on reading"
    await ann.commit(ann.mount.create(1, b"a"))
    assert not waiting.done()
    await ann.release(recall)
    reply = await waiting
    assert (len(reply.read), reply.seq, reply.used_inodes) == (1, 1, 2)
    (change,) = reply.changes
    assert (change.first, change.last, change.inodes, change.names) == (1, 1, (1,), ((1, b"a"),))


async def test_a_lease_comes_with_all_commits_of_its_holder_even_those_without_a_reply(device):
    ann, bob = await device(), await device()
    await ann.acquire(change=DOCS)
    waiting, database_dies = asyncio.ensure_future(bob.acquire(change=DOCS)), asyncio.Event()
    recall = await ann.recalled()
    commit = asyncio.ensure_future(refused(ann.commit(ann.mount.create(1, b"a"), fails_after=database_dies)))
    await asyncio.sleep(0)
    returned = asyncio.ensure_future(ann.release(recall))  # ann does not wait for its batch any more
    await asyncio.sleep(0.3)
    assert not returned.done()
    database_dies.set()
    await asyncio.gather(commit, returned)
    reply = await waiting
    assert reply.change
    assert reply.seq == 1


async def test_a_writer_waits_until_all_others_have_stopped_reading(sharing, device):
    ann, bob, eve = *sharing, await device()
    await eve.acquire(read=DOCS)
    waiting = asyncio.ensure_future(ann.acquire(change=DOCS))
    for reader in (bob, eve):
        assert not waiting.done()
        recall = await reader.recalled()
        assert (recall.kind, recall.units) == (3, DOCS)
        await reader.release(recall)
    assert (await waiting).change


async def test_two_mounts_change_different_folders_at_the_same_time(sharing):
    ann, bob = sharing
    for changer, other, folder in ((ann, bob, DOCS), (bob, ann, MUSIC)):
        waiting = asyncio.ensure_future(changer.acquire(change=folder))
        await other.release(await other.recalled())
        assert (await waiting).change
    assert (await ann.acquire(change=DOCS, wait_s=NOW_S)).change
    assert (await bob.acquire(change=MUSIC, wait_s=NOW_S)).change


async def test_a_mount_holds_the_folders_that_it_has_created(sharing):
    ann, bob = sharing
    made = ann.mount.create(1, b"new", 0o40755)
    await ann.commit(made)
    waiting = asyncio.ensure_future(bob.acquire(read=(made.ino,)))
    assert (await ann.recalled()).units == (made.ino,)
    waiting.cancel()


async def test_a_mount_keeps_a_part_of_what_it_returns(device):
    ann, bob = await device(), await device()
    await ann.acquire(change=DOCS)
    waiting = asyncio.ensure_future(bob.acquire(read=DOCS))
    await ann.release(await ann.recalled(), kept=MUSIC)
    reply = await waiting
    assert [unit for unit, _ in reply.taken] == list(MUSIC), "everything else may be read"


@pytest.mark.parametrize("is_open_here", [False, True])
async def test_a_deleted_file_stays_until_every_mount_that_has_it_open_has_closed_it(
    world, device, is_open_here
):
    ann, bob, eve = await device(), await device(), await device()
    await ann.acquire(change=DOCS)
    file = ann.mount.create(1, b"a")
    await ann.commit(file)
    for other in (bob, eve):
        await other.release(NOTHING_RECALLED, opened=(file.ino,))
    await ann.commit(Unlink(1, b"a", file.ino, is_open_here, NOW_NS))
    for each in (ann, bob, eve) if is_open_here else (bob, eve):
        assert await world.value("select nlink from meta.inodes where ino = $1", file.ino) == 0
        assert (await each.mount.do(Reap(file.ino))).refused_code == 0
        assert (await each.mount.do(Reap(file.ino))).refused_code == Code.STALE
    assert await world.value("select count(*) from meta.inodes") == 1
    assert await world.value("select used_inodes from meta.spaces") == 1


async def test_a_mount_that_rests_is_not_asked(sharing):
    ann, bob = sharing
    await bob.world.leasing.release(bob.who, Release(*bob.mount.mine, bob.term, 0, 0, ALL, rests=True))
    assert (await ann.acquire(change=DOCS, wait_s=NOW_S)).change


async def test_a_request_that_ended_with_an_error_is_not_waited_for(sharing, monkeypatch):
    ann, bob = sharing
    for holder, other, folder in ((ann, bob, DOCS), (bob, ann, MUSIC)):
        waiting = asyncio.ensure_future(holder.acquire(change=folder))
        await other.release(await other.recalled())
        await waiting
    waiting = asyncio.ensure_future(bob.acquire(change=(*DOCS, *MUSIC)))
    await ann.recalled()
    waiting.cancel()  # or the database does not answer
    monkeypatch.setattr(spaceleases, "ABANDONED_S", 0.0)
    waiting = asyncio.ensure_future(ann.acquire(change=MUSIC))
    assert (await asyncio.wait_for(bob.recalled(), 10)).units == MUSIC
    waiting.cancel()


async def test_a_lost_answer_is_asked_for_again(device):
    ann, bob = await device(), await device()
    await ann.acquire(change=DOCS)
    await bob.acquire(read=DOCS, wait_s=NOW_S)
    recall = await ann.recalled()
    ann.version = 0  # the reply was lost
    assert await ann.recalled() == recall


async def test_if_the_holder_does_not_answer_a_folder_may_be_read_as_committed(device):
    ann, bob = await device(), await device()
    await ann.acquire(change=DOCS)
    reply = await bob.acquire(read=DOCS)
    assert (reply.read, reply.once, reply.waits_for) == ((), DOCS, ("laptop 1",))
    reply = await bob.acquire(change=DOCS, wait_s=NOW_S)
    assert (reply.change, reply.once, reply.waits_for) == ((), (), ("laptop 1",))


async def test_a_folder_that_cannot_be_committed_is_kept_and_can_be_read_as_committed_at_once(device):
    ann, bob = await device(), await device()
    await ann.acquire(change=DOCS)
    waiting = asyncio.ensure_future(bob.acquire(read=DOCS))
    await ann.release(await ann.recalled(), kept=DOCS)
    assert (await waiting).once == DOCS
    waiting = asyncio.ensure_future(bob.acquire(change=DOCS))
    recall = await ann.recalled()
    assert recall.kind == 2, "it is asked again for a mount that wants to change the folder"
    await ann.release(recall)
    assert (await waiting).change


async def test_a_mount_of_a_granted_folder_needs_the_whole_space(sharing, make_identity, device):
    guest = await device(who=make_identity(user=3, device=9, grant=5, root=1, role="editor"))
    assert (await refused(guest.acquire(change=DOCS))).code == Code.BAD_REQUEST
    waiting = asyncio.ensure_future(guest.acquire(change=ALL))
    for other in sharing:
        await other.release(await other.recalled())
    assert (await waiting).change


async def test_a_request_to_read_does_not_bring_a_lease_that_others_have_not_confirmed(sharing):
    ann, bob = sharing
    waiting = asyncio.ensure_future(ann.acquire(change=ALL))
    recall = await bob.recalled()
    assert not (await ann.acquire(read=ALL)).change, "bob still reads"
    await bob.release(recall)
    assert (await waiting).change


async def test_an_expired_holder_is_fenced_and_its_later_changes_are_refused(world, device):
    ann, bob = await device(), await device()
    await ann.acquire(change=ALL)
    await let_expire(world, ann.mount)
    assert (await bob.acquire(change=ALL)).change
    assert (await refused(ann.mount.do(ann.mount.create(1, b"late")))).code == Code.FENCED
    assert (await refused(ann.events())).code == Code.FENCED
    assert (await refused(world.sessions.renew(ann.who, ann.mount.ref))).code == Code.FENCED


async def test_nobody_is_fenced_right_after_a_time_without_the_database(world, device):
    ann, bob = await device(), await device()
    await ann.acquire(change=ALL)
    await let_expire(world, ann.mount)
    world.database.steady_since_s += 1000
    world.leasing._lease_s = 10.0
    assert not (await bob.acquire(change=ALL, wait_s=1.5)).change
    assert (await ann.mount.do(ann.mount.create(1, b"in time"))).refused_code == 0


async def test_after_a_restart_the_holder_declares_its_lease_before_anyone_gets_one(world, device):
    ann, bob = await device(), await device()
    version = (await ann.acquire(change=ALL)).change[0][1]
    world.leasing = lone_leasing(world.database, 10.0)
    assert (await bob.acquire(change=ALL)).term != bob.term, "its request belongs to the old term"
    await bob.events(NOW_S)
    assert not (await bob.acquire(change=ALL, wait_s=0.2)).change
    await ann.events(NOW_S, held=((WHOLE_SPACE, version),))
    waiting = asyncio.ensure_future(bob.acquire(change=ALL))
    recall = await ann.recalled()
    await ann.release(recall, version)
    assert (await waiting).change


@pytest.mark.parametrize("report", ["before", "after", "never"])
async def test_after_a_restart_a_deletion_waits_a_moment_to_hear_who_has_the_file_open(
    world, device, monkeypatch, report
):
    monkeypatch.setattr(spaceleases, "RECEIPT_S", 0.1 if report == "never" else 60.0)
    ann, bob = await device(), await device()
    file = ann.mount.create(1, b"a")
    await ann.commit(file)
    world.leasing = lone_leasing(world.database, 10.0)
    if report == "before":
        await bob.events(NOW_S, opened=(file.ino,))
    deleting = asyncio.ensure_future(ann.commit(Unlink(1, b"a", file.ino, False, NOW_NS)))
    if report == "after":
        await bob.events(NOW_S, opened=(file.ino,))
    await deleting
    kept = await world.value("select count(*) from meta.inodes where ino = $1", file.ino)
    assert kept == (0 if report == "never" else 1)


async def test_a_closed_session_delays_no_one(world, device):
    ann, bob = await device(), await device()
    await ann.acquire(change=ALL)
    await world.sessions.close(ann.who, ann.mount.ref)
    world.leasing.closed(1, ann.mount.opened.session)
    assert (await bob.acquire(change=ALL, wait_s=NOW_S)).change


async def test_a_commit_is_news_for_the_others_but_not_at_once_again_and_again(world, device, monkeypatch):
    ann, bob = await device(), await device()
    assert (await bob.events(NOW_S)).others == ("laptop 1",)
    now_s = time.monotonic()
    monkeypatch.setattr(requests, "time", SimpleNamespace(monotonic=lambda: now_s))
    waiting = asyncio.ensure_future(bob.events())
    for name in (b"a", b"b", b"c"):
        await ann.commit(ann.mount.create(1, name))
    assert not waiting.done()
    now_s += 2 * spaceleases.QUIET_S
    reply = await asyncio.wait_for(waiting, 60)
    assert (reply.seq, len(reply.changes)) == (3, 3)


async def test_a_revoked_right_ends_the_wait_and_a_silent_mount_without_a_newer_ticket_is_fenced(
    world, device, make_identity, monkeypatch
):
    monkeypatch.setattr(fencing, "REVOKED_S", 0.2)
    ann, bob = await device(), await device()
    await ann.acquire(change=ALL)

    def check(identity):
        if identity.membership_epoch < 2:
            raise Denied(Code.UNAUTHORIZED, "revoked")

    waiting = asyncio.ensure_future(ann.recalled())
    await asyncio.sleep(0.05)
    world.leasing._check = check
    await world.leasing.revoked({1: 2})
    assert (await refused(waiting)).code == Code.UNAUTHORIZED
    bob.who = make_identity(device=2, mep=2)
    assert (await bob.acquire(change=ALL)).change
    assert (await refused(ann.mount.do(ann.mount.create(1, b"late")))).code == Code.FENCED


async def test_waiting_requests_end_when_the_server_stops(world, device):
    ann = await device()
    waiting = asyncio.ensure_future(ann.events(LEASE_WAIT_S))
    await asyncio.sleep(0.05)
    world.leasing.close()
    assert (await refused(waiting)).code == Code.UNAVAILABLE


async def test_requests_that_make_no_sense_are_refused(world, device, make_identity):
    ann = await device()
    assert (await refused(ann.acquire(change=ALL, wait_s=1e9))).code == Code.BAD_REQUEST
    assert (await refused(ann.events(float("nan")))).code == Code.BAD_REQUEST
    ann.who = make_identity(user=2)
    ann.mount.opened = (await world.open(make_identity(space=2, user=2))).opened
    assert (await refused(ann.events())).code == Code.FENCED, "a session of another space"


async def test_requests_without_an_answer_for_long_are_forgotten(world, device, monkeypatch):
    monkeypatch.setattr(spaceleases, "ABANDONED_S", 0.0)
    ann, bob = await device(), await device()
    await ann.acquire(change=ALL)
    for _ in range(requests.REQUESTS_MAX + 5):
        await bob.acquire(change=ALL, wait_s=NOW_S)
    assert len(world.leasing._spaces[1].rules.waiting) <= 2


async def test_a_guest_cannot_keep_a_deleted_file_that_is_not_in_the_shared_folder(
    world, device, make_identity
):
    ann = await device()
    mount = ann.mount
    shared, secret = mount.create(1, b"shared", 0o40755), mount.create(1, b"secret")
    inner = mount.create(shared.ino, b"inner")
    await mount.do(shared, inner, secret)
    guest = await device(who=make_identity(user=2, device=2, role="editor", grant=7, root=shared.ino))
    opened = (secret.ino, inner.ino)
    await world.leasing.release(guest.who, Release(*guest.mount.mine, guest.term, 0, 0, (), opened=opened))
    for op, openers in (
        (Unlink(1, b"secret", secret.ino, False, 1), 0),
        (Unlink(shared.ino, b"inner", inner.ino, False, 1), 1),
    ):
        batch = Batch(*ann.mount.mine, (), ann.mount.entries((op,)))
        found = await world.leasing.open_elsewhere(ann.who, batch)
        assert sum(map(len, found.values())) == openers


async def test_a_guest_keeps_his_own_top_folder_and_not_that_of_the_space(world, device, make_identity):
    ann = await device()
    shared = ann.mount.create(1, b"shared", 0o40755)
    await ann.mount.do(shared)
    guest = await device(who=make_identity(user=2, device=2, role="editor", grant=7, root=shared.ino))
    await guest.acquire(change=ALL)
    waiting = asyncio.ensure_future(ann.acquire(change=(1,)))
    await guest.release(await guest.recalled(), kept=(1,))  # for him, this is the folder that was shared
    assert (await waiting).change
    waiting = asyncio.ensure_future(ann.acquire(change=(shared.ino,)))
    recall = await guest.recalled()
    assert recall.units == (1,)
    await guest.release(recall)
    assert (await waiting).change


def test_a_mount_cannot_name_folders_without_end(monkeypatch):
    monkeypatch.setattr(folderleases, "LEASES_MAX", 10)
    rules = folderleases.FolderLeases(readers={2})
    rules.acquire(1, 1, Wanted(frozenset(range(10)), frozenset()))
    with pytest.raises(Unavailable):
        rules.acquire(1, 2, Wanted(frozenset(range(10, 20)), frozenset()))
