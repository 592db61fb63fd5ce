"""How a mount returns what it holds to another one."""

import itertools
import math
import os
from types import SimpleNamespace

import pytest
import trio

from cloudverge_client.servers.leases import PATIENCE_S, Leases
from cloudverge_client.servers.soleuse import Leaving
from cloudverge_client.space.startup import Sharing
from cloudverge_protocol.errors import Code, Unavailable
from cloudverge_protocol.messages import (
    WHOLE_SPACE,
    Acquire,
    AcquireReply,
    Empty,
    Events,
    EventsReply,
    Recall,
    Release,
    SessionRef,
)
from cloudverge_protocol.operations import Create, Entry
from tests.fixtures.openfiles import ROOT

pytestmark = pytest.mark.trio
GIVE_UP, STOP_READING = 2, 3


class Standing:
    """A session that stays valid."""

    uploads = ()

    def __init__(self, rights) -> None:
        self.contact, self.confined, self.valid_until = rights.contact, False, math.inf
        self.note_use, self._rights = rights.note_use, rights

    def ref(self) -> SessionRef:
        return SessionRef(self._rights.session, self._rights.incarnation, self._rights.lease_epoch)

    def doubt(self) -> None: ...
    async def refresh(self) -> None: ...


class BusyMetaserver:
    """Grants nothing, because another mount does not answer."""

    def __init__(self) -> None:
        self.released: list[Release] = []

    async def events(self, request: Events):
        await trio.sleep_forever()

    async def acquire(self, request: Acquire):
        await trio.sleep_forever()

    async def release(self, request: Release) -> Empty:
        self.released.append(request)
        return Empty()


async def shared(mounts, meta, *, confined=False):
    """Start the mount again with leases. What it has made so far is committed."""
    await mounts.settle()
    await mounts.vfs.writer.write()
    mounts.kill()

    def share(rights):
        session = Standing(rights)
        session.confined = confined
        return Sharing(session, meta, meta)

    vfs = await mounts.start(share=share)
    return vfs, vfs.leases


async def test_a_mount_that_lost_the_servers_while_it_committed_does_not_keep_others_waiting(
    mounts, clock
) -> None:
    """The other mount may have changes without leases, too. Its commits then wait for this answer."""
    vfs, meta = await mounts.start(), BusyMetaserver()
    folder = (await vfs.mkdir(1, b"folder", 0o755, ROOT)).ino
    vfs, leases = await shared(mounts, meta)
    leases.known.granted_to_change(folder, 1)
    await mounts.file(folder, b"uncommitted")
    mounts.meta.delay_s = 1000.0
    async with trio.open_nursery() as nursery:
        nursery.start_soon(vfs.recalls.answer, Recall(2, GIVE_UP, (folder,)))
        await trio.sleep(4)
        mounts.rights.contact.lapsed(Unavailable(Code.UNREACHABLE, "no route to host"))
        mounts.rights.contact.answered()
        await trio.sleep(0.1)
        assert [message.units for message in meta.released if folder in message.units]
        nursery.cancel_scope.cancel()


async def test_a_mount_that_returns_needs_no_leases_for_files_that_it_has_deleted(mounts, clock) -> None:
    vfs, meta = await mounts.start(), BusyMetaserver()
    asked = set[int]()

    async def acquire(request: Acquire):
        asked.update(request.change)
        await trio.sleep_forever()

    meta.acquire = acquire
    vfs, leases = await shared(mounts, meta)
    leases.begin_term(1)
    await mounts.rights.ensure_ids(10)
    contact = mounts.rights.contact
    contact.lapsed(Unavailable(Code.UNREACHABLE, "no route to host"))
    folder = (await vfs.mkdir(1, b"folder", 0o755, ROOT)).ino
    for name in (b"a", b"b", b"c"):
        await mounts.file(folder, name, b"text")
        await vfs.unlink(folder, name)
    contact.answered()
    with trio.move_on_after(1):
        await vfs.ledger.cover.secure()
    assert asked == {1, folder}


async def test_a_program_reads_a_folder_that_another_device_changes_all_the_time(mounts, clock) -> None:
    """The other mount wants the folder back before this one has read what changed. It must not win each time."""
    vfs, meta = await mounts.start(), BusyMetaserver()
    folder = (await vfs.mkdir(1, b"folder", 0o755, ROOT)).ino
    vfs, leases = await shared(mounts, meta)
    leases.begin_term(1)
    versions = itertools.count(10, 2)

    async with trio.open_nursery() as nursery:

        async def take_back(version: int) -> None:
            await trio.sleep(0.01)
            await vfs.recalls.answer(Recall(version + 1, STOP_READING, (folder,)))

        async def acquire(request: Acquire) -> AcquireReply:
            ino, dentry, version = mounts.server.take_ids(1), mounts.server.take_ids(1), next(versions)
            made = Create(folder, b"%d" % ino, ino, dentry, 0o100644, 0, 0, 10**18)
            seq = mounts.server.commit(Entry(ino, 1, made), session=99)
            nursery.start_soon(take_back, version)
            return AcquireReply(1, seq, (), tuple((unit, version) for unit in request.read))

        meta.acquire = acquire
        mounts.meta.delay_s = 0.1
        with trio.fail_after(2):
            assert len(await mounts.names(folder)) >= 1
        nursery.cancel_scope.cancel()


@pytest.mark.parametrize(("quick", "order"), [((), [2, 3, 4, 5]), ((4, 5), [4, 5, 2, 3])])
async def test_recalls_are_answered_in_their_order_but_the_quick_ones_first(
    mounts, clock, quick, order
) -> None:
    """A later answer relies on what the mount has returned before."""
    await mounts.start()
    meta, answered = BusyMetaserver(), list[int]()
    recalls = tuple(Recall(number, 1, (7,)) for number in (4, 2, 5, 3))
    told = [EventsReply(1, 0, recalls)]

    async def events(request: Events) -> EventsReply:
        if request.term == 1 and told:
            return told.pop()
        if request.term == 1:
            await trio.sleep_forever()
        return EventsReply(1, 0, ())

    async def answer(recall: Recall) -> None:
        await trio.sleep(0.1)
        answered.append(recall.number)

    meta.events = events
    holder = SimpleNamespace(answer=answer, restore_locks=trio.lowlevel.checkpoint, opened=tuple)
    holder.is_quick = lambda recall: recall.number in quick
    leases = Leases(Standing(mounts.rights), meta)
    leases.begin(holder)
    with trio.move_on_after(2):
        await leases.run()
    assert answered == order


async def test_only_a_claim_of_something_that_the_mount_does_not_hold_is_answered_quickly(
    mounts, clock
) -> None:
    vfs = await mounts.start()
    mine, other = [(await vfs.mkdir(1, name, 0o755, ROOT)).ino for name in (b"mine", b"other")]
    file = (await mounts.file(mine, b"file", b"text")).ino
    vfs, leases = await shared(mounts, BusyMetaserver())
    leases.known.granted_to_change(mine, 1)
    quick = [unit for unit in (WHOLE_SPACE, mine, file, other) if vfs.recalls.is_quick(Recall(2, 3, (unit,)))]
    assert quick == [other]
    assert not vfs.recalls.is_quick(Recall(2, GIVE_UP, (other,)))


@pytest.mark.parametrize("has_all", [False, True])
async def test_a_recalled_file_that_counts_as_a_part_of_its_folder_is_committed(
    mounts, clock, has_all
) -> None:
    """The mount can have released the file's own lease while this recall was waiting."""
    vfs, meta = await mounts.start(), BusyMetaserver()
    folder = (await vfs.mkdir(1, b"folder", 0o755, ROOT)).ino
    vfs, leases = await shared(mounts, meta)
    leases.known.granted_to_change(WHOLE_SPACE if has_all else folder, 1)
    file = (await mounts.file(folder, b"file", b"text")).ino
    assert file in vfs.ledger.pendings
    await vfs.recalls.answer(Recall(2, GIVE_UP, (file,)))
    assert file not in vfs.ledger.pendings
    assert (len(vfs.ledger.outbox), leases.may_change(file)) == (0, False)


async def test_a_recalled_file_that_moves_to_another_folder_during_the_answer_is_kept(mounts, clock) -> None:
    vfs, meta = await mounts.start(), BusyMetaserver()
    old, new = [(await vfs.mkdir(1, name, 0o755, ROOT)).ino for name in (b"old", b"new")]
    file = (await mounts.file(old, b"file", b"text")).ino
    vfs, leases = await shared(mounts, meta)
    mounts.rights.confined = False
    for folder in (old, new):
        leases.known.granted_to_change(folder, 1)
    await mounts.file(new, b"other", b"text")
    fh = (await vfs.open(file, os.O_RDWR, ROOT)).fh
    await vfs.mkdir(old, b"uncommitted", 0o755, ROOT)
    await vfs.lookup(old, b"file")
    mounts.meta.delay_s = 0.2
    async with trio.open_nursery() as nursery:
        nursery.start_soon(vfs.recalls.answer, Recall(2, GIVE_UP, (file,)))
        await trio.sleep(0.1)
        await vfs.rename(old, b"file", new, b"file", 0)
        await vfs.write(fh, 0, b"more")
    assert file in vfs.ledger.pendings
    assert file in leases.known.held
    assert file in meta.released[-1].kept


async def test_a_guest_returns_a_file_that_it_had_to_keep_before(mounts, clock) -> None:
    vfs, meta = await mounts.start(), BusyMetaserver()
    file = (await mounts.file(1, b"file", b"text")).ino
    vfs, leases = await shared(mounts, meta, confined=True)
    leases.known.granted_to_change(WHOLE_SPACE, 1)
    leases.give_back(Recall(2, GIVE_UP, (WHOLE_SPACE,)), (), {file})
    await vfs.recalls.answer(Recall(4, GIVE_UP, (file,)))
    assert file in meta.released[-1].units
    assert not meta.released[-1].kept


async def test_a_folder_is_returned_although_its_changes_wait_for_a_file_in_another_one(
    mounts, clock
) -> None:
    vfs, meta = await mounts.start(), BusyMetaserver()
    mine, wanted = [(await vfs.mkdir(1, name, 0o755, ROOT)).ino for name in (b"mine", b"wanted")]
    await mounts.file(mine, b"moved", b"")
    vfs, leases = await shared(mounts, meta)
    for unit in (1, mine, wanted):
        leases.known.granted_to_change(unit, 1)
    await mounts.file(mine, b"new", b"text")
    await vfs.rename(mine, b"new", mine, b"renamed", 0)  # waits for the text
    await vfs.rename(mine, b"moved", wanted, b"moved", 0)  # waits for the other rename
    async with trio.open_nursery() as nursery:
        nursery.start_soon(vfs.shipper.run)
        await vfs.recalls.answer(Recall(2, GIVE_UP, (wanted,)))
        nursery.cancel_scope.cancel()
    assert wanted in meta.released[-1].units
    assert wanted not in meta.released[-1].kept
    assert mounts.server.rows.dentry(wanted, b"moved")


async def test_a_mount_with_many_folders_can_get_the_leases_for_its_offline_changes(
    mounts, clock, monkeypatch
) -> None:
    """No grant counts while units are returned, and nothing is committed without that grant."""
    vfs, meta = await mounts.start(), BusyMetaserver()
    folder, unused = [(await vfs.mkdir(1, name, 0o755, ROOT)).ino for name in (b"folder", b"unused")]

    async def acquire(request: Acquire):
        await trio.sleep(3)
        return AcquireReply(request.term, change=tuple((unit, 9) for unit in request.change), version=9)

    meta.acquire = acquire
    monkeypatch.setattr("cloudverge_client.otherdevices.recalls.HELD_MAX", 0)
    vfs, leases = await shared(mounts, meta)
    leases.begin_term(1)
    leases.known.granted_to_change(unused, 1)
    leases.known.granted_to_change(folder, 1)
    await vfs.mkdir(folder, b"uncommitted", 0o755, ROOT)
    leases.known.released([folder])
    vfs.ledger.cover.lose()
    async with trio.open_nursery() as nursery:
        nursery.start_soon(vfs.recalls.run)
        with trio.move_on_after(600):
            await vfs.shipper.barrier()
        assert (vfs.ledger.cover.is_doubtful, len(vfs.ledger.outbox)) == (False, 0)
        nursery.cancel_scope.cancel()


@pytest.mark.parametrize("is_returned", [True, False])
async def test_a_new_folder_waits_for_a_limited_time_while_the_mount_holds_too_many(
    mounts, clock, monkeypatch, is_returned
) -> None:
    vfs = await mounts.start()
    folder, unused = [(await vfs.mkdir(1, name, 0o755, ROOT)).ino for name in (b"folder", b"unused")]
    monkeypatch.setattr("cloudverge_client.servers.leases.CROWDED", 2)
    vfs, leases = await shared(mounts, BusyMetaserver())
    mounts.rights.confined = False
    for unit in (folder, unused):
        leases.known.granted_to_change(unit, 1)
    began = trio.current_time()
    await mounts.file(folder, b"file", b"needs no further lease")
    assert trio.current_time() - began < 1
    async with trio.open_nursery() as nursery:
        nursery.start_soon(vfs.mkdir, folder, b"new", 0o755, ROOT)
        await trio.sleep(5)
        assert len(leases.known.held) == 2
        if is_returned:
            await vfs.recalls.answer(Recall(2, GIVE_UP, (unused,)))
    assert (trio.current_time() - began < PATIENCE_S) == is_returned
    assert (await vfs.lookup(folder, b"new")).ino in leases.known.held


async def test_a_change_in_a_held_folder_does_not_wait_for_room(mounts, clock, monkeypatch) -> None:
    """A mount with many folders tries to return them all the time, and holds back changes in them meanwhile."""
    vfs = await mounts.start()
    folder = (await vfs.mkdir(1, b"folder", 0o755, ROOT)).ino
    monkeypatch.setattr("cloudverge_client.servers.leases.CROWDED", 1)
    vfs, leases = await shared(mounts, BusyMetaserver())
    mounts.rights.confined = False
    leases.known.granted_to_change(folder, 1)
    leases.pause(Leaving({folder}))
    with trio.fail_after(PATIENCE_S / 2):
        async with trio.open_nursery() as nursery:
            nursery.start_soon(mounts.file, folder, b"file", b"needs no further lease")
            await trio.sleep(1)
            leases.resume()


@pytest.mark.parametrize("has_all", [True, False])
async def test_a_mount_keeps_the_folder_of_more_unsent_files_than_a_message_can_name(
    mounts, clock, monkeypatch, has_all
) -> None:
    vfs, meta = await mounts.start(), BusyMetaserver()
    folder, other = [(await vfs.mkdir(1, name, 0o755, ROOT)).ino for name in (b"folder", b"other")]
    monkeypatch.setattr("cloudverge_client.otherdevices.recalls.KEPT_MAX", 3)
    vfs, leases = await shared(mounts, meta)
    mounts.rights.confined = False
    for unit in (WHOLE_SPACE,) if has_all else (folder, other):
        leases.known.granted_to_change(unit, 1)

    async def upload(*_, **__):
        await trio.sleep_forever()

    monkeypatch.setattr(vfs.ledger.writes.content, "upload", upload)
    for number in range(4):
        await mounts.file(folder, b"%d" % number, b"unsent")
    assert len(vfs.ledger.pendings) == 4
    await vfs.recalls.answer(Recall(2, GIVE_UP, (folder, other)))
    assert (meta.released[-1].kept, set(leases.known.held)) == ((folder,), {folder})
