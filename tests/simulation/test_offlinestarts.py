"""The programs of ``test_crashes``, but after a kill the mount may start without the servers, any number of times.

It must then show the same files as after a start with them. Only where the local database lacked rows may it answer
with an error instead, and never with other contents.
"""

import contextlib
import os
import tempfile
from pathlib import Path

import pytest
import trio
from hypothesis import event, given, settings
from hypothesis import strategies as st

from cloudverge_client.journal import segments
from cloudverge_client.journal.records import UNDONE
from cloudverge_client.space.startup import OwnerPolicy, open_vfs
from cloudverge_protocol.errors import CloudVergeError, Code, NoRoom, Refused, Unavailable
from cloudverge_protocol.inodes import Extent
from cloudverge_protocol.operations import Write
from cloudverge_protocol.touched import nothing_touched
from tests.fixtures.fakebytes import FakeBytes
from tests.fixtures.fakespace import FakeMeta, FakeRights, FakeServer, assert_same
from tests.simulation import crashsteps
from tests.simulation.crashsteps import ROOT
from tests.simulation.test_crashes import BEGINNING, KINDS, MEMORY, same_on_server, small

NEED_SERVERS = ("ship", "sync", "upload", "fsync", "new chunk", "reopen")
steps = st.lists(
    st.tuples(
        st.sampled_from([*(kind for kind in KINDS if kind != "away"), *["kill"] * 5, "rename", "write"]),
        small,
        small,
        small,
    ),
    max_size=50,
)


class Server(FakeServer):
    """Gives a spare incarnation with each opening."""

    spare = 0

    def open(self):
        self.incarnation = self.spare
        rights = super().open()
        self.spare, first = self.incarnation + 1, self.take_ids(1000)
        self.high_water[self.spare], self.spare_ids = 0, range(first, first + 1000)
        return rights


class World(crashsteps.World):
    def __init__(self, folder):
        super().__init__(folder)
        self.server = Server()
        self.server.on_commit = self.committing
        self.starts_offline = self.is_offline = False

    async def start(self, faults):
        self.is_offline, spare_ids = (
            self.starts_offline,
            self.server.spare_ids if self.starts_offline else None,
        )
        self.rights = (
            FakeRights(self.server, self.server.spare, 0, {}) if self.is_offline else self.server.open()
        )
        self.meta = FakeMeta(self.server)
        self.meta.faults = list(faults)
        if self.is_offline:
            self.rights._next, self.rights._end = spare_ids.start, spare_ids.stop
            self.rights.contact.lapsed(Unavailable(Code.UNREACHABLE, "no network"))
            self.meta.dead = True
        self.vfs = await open_vfs(
            *(
                self.folder,
                self.rights,
                self.meta,
                lambda sink: FakeBytes(sink, self.disk),
                OwnerPolicy(True, 0, 0),
            ),
            clock_ns=self.clock,
            is_resumable=True,
            spare_ids=spare_ids,
        )
        vfs = self.vfs
        vfs.writer.in_thread, self.bytes, self.journal = False, vfs.content, vfs.ledger.journal
        append = self.journal.append

        def watched(kind, payload):
            segment = append(kind, payload)
            self.note(kind, payload)
            return segment

        self.journal.append = watched
        self.note_recovered()

    async def connect(self):
        if self.is_offline:
            self.is_offline = self.meta.dead = False
            self.rights.contact.answered()
            self.rights.reopen()
            await self.vfs.changes._take_in(0)

    async def restart(self, *, offline=True):
        self.close()
        self.starts_offline = offline
        await self.start([])

    def close(self):
        self.vfs.abandon()

    async def save(self, name, data):
        fh, _ = await self.vfs.create(1, name, 0o644, os.O_RDWR, ROOT)
        await self.vfs.write(fh, 0, data)
        await self.vfs.flush(fh)
        await self.vfs.release(fh)

    async def read(self, name):
        return await self.content((await self.vfs.lookup(1, name)).ino)

    async def send_all(self):
        await self.connect()
        await self.step("sync", 0, 0, 0)


async def run_program(program, *, is_forgetful):
    with tempfile.TemporaryDirectory(dir=MEMORY) as folder:
        world = World(Path(folder))
        await world.start([])
        await world.check_view()
        await world.vfs.writer.write()
        began = 0
        for kind, a, b, c in BEGINNING + program:
            if kind == "kill":
                await kill(world, a % 4, began, is_offline=b % 4 > 0, is_forgetful=is_forgetful)
                began = world.journal.end
                continue
            if kind in NEED_SERVERS:
                await world.connect()
            began = world.journal.end
            world.remember_floors()
            try:
                await world.step(kind, a, b, c)
            except CloudVergeError as error:
                event(f"{kind}: {error.code.name}")
            if kind in NEED_SERVERS:
                began = world.journal.end
        await world.connect()
        for fh in list(world.handles.values()):
            await world.vfs.release(fh)
        await world.send_all()
        await world.check_view()
        assert not world.server.refused, "the server refused an operation although there is no other device"
        world.starts_offline = False
        await world.kill(0, True, [], world.journal.end)
        await world.send_all()
        await world.vfs.shipper.ship_once()
        same_on_server(world)
        world.close()


async def kill(world, cut, began, *, is_offline, is_forgetful):
    world.starts_offline = is_offline
    try:
        await world.kill(cut, False, [], began)
    except Unavailable:
        assert is_forgetful
        event("rows were hidden")
        if world.journal._is_closed:  # the root was being rebuilt
            await world.restart(offline=False)
        await world.connect()
        await world.check_after_kill()
    if not is_forgetful:  # the check has loaded all rows
        await world.vfs.writer.write()


@given(steps)
@settings(deadline=None)
def test_an_offline_start_shows_all_that_was_done_before_the_kill(program):
    trio.run(lambda: run_program(program, is_forgetful=False))


@given(steps)
@settings(deadline=None)
def test_an_offline_start_that_lacks_rows_shows_nothing_wrong_and_loses_nothing(program):
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(segments, "SEGMENT_BYTES", 600)
        trio.run(lambda: run_program(program, is_forgetful=True))


@pytest.mark.soak
@pytest.mark.timeout(3000)
@given(steps, st.booleans())
@settings(deadline=None, max_examples=3000)
def test_offline_starts_for_long(program, is_forgetful):
    trio.run(lambda: run_program(program, is_forgetful=is_forgetful))


@contextlib.asynccontextmanager
async def with_a_document(folder):
    world = World(folder)
    await world.start([])
    await world.save(b"document", b"old")
    await world.send_all()
    await world.vfs.listings.restore()
    await world.vfs.writer.write()
    try:
        yield world
    finally:
        world.close()


@pytest.mark.trio
async def test_a_save_whose_bytes_a_power_cut_took_leaves_the_old_document(tmp_path):
    async with with_a_document(tmp_path) as world:
        await world.restart()
        await world.save(b"scratch", b"new")
        await world.vfs.rename(1, b"scratch", 1, b"document", 0)
        world.disk.spill.clear()
        for _ in range(2):
            await world.restart()
            assert await world.read(b"document") == b"old"
            assert world.vfs.status()["degraded"]
        await world.send_all()
        await assert_same(world.vfs, world.server, world.disk)
        assert await world.read(b"document") == b"old"


@pytest.mark.trio
async def test_a_document_whose_lost_save_is_in_the_database_gives_an_error_until_the_servers_answer(
    tmp_path,
):
    async with with_a_document(tmp_path) as world:
        await world.save(b"other", b"other")
        await world.save(b"scratch", b"new")
        scratch = (await world.vfs.lookup(1, b"scratch")).ino
        await world.vfs.rename(1, b"scratch", 1, b"document", 0)
        await world.vfs.writer.write()
        world.bytes.free(*world.vfs.spilled()[scratch])
        for _ in range(2):
            await world.restart()
            with pytest.raises(Unavailable):
                await world.read(b"document")
            assert await world.read(b"other") == b"other"
        await world.send_all()
        await assert_same(world.vfs, world.server, world.disk)
        assert await world.read(b"document") == b"old"


@pytest.mark.trio
@pytest.mark.parametrize("restarts", [1, 2])
async def test_a_committed_proposal_whose_spilled_bytes_were_torn_is_not_mixed_with_a_later_save(
    tmp_path, restarts
):
    def spill(proposal):
        vfs.content.save_locally(ino)
        entries.note_spilled(proposal)

    async with with_a_document(tmp_path) as world:
        await world.send_all()
        vfs, entries = world.vfs, world.vfs.ledger.entries
        ino = (await vfs.lookup(1, b"document")).ino
        await vfs.write((await vfs.open(ino, os.O_RDWR, ROOT)).fh, 0, b"P")
        await vfs.writer.write()
        world.disk.chunks[999] += b"P"
        entry = entries.propose(Write(ino, (Extent(0, 1, 999, 0),), 3, 5, 5), entries.row(ino), spill).entry
        world.server.commit(entry, world.rights.session)
        world.server.high_water[entry.incarnation] = entry.number
        entries.withdraw()
        world.disk.spill.clear()
        await world.restart()
        world.vfs.aside.take_failure(ino)
        fh = (await world.vfs.open(ino, os.O_RDWR, ROOT)).fh
        await world.vfs.write(fh, 2, b"A")
        await world.vfs.flush(fh)
        if restarts == 2:
            await world.restart()
        await world.send_all()
        listed = await world.vfs.readdir(await world.vfs.opendir(1), 0, 99)
        names = [each[0] for each in listed if each[0].startswith(b"document")]
        assert sorted([await world.read(name) for name in names]) == [b"Pld", b"olA"]


@pytest.mark.trio
@pytest.mark.parametrize("offline", [True, False])
async def test_a_start_on_a_full_disk_keeps_the_journal_segments_that_show_a_torn_save(
    tmp_path, monkeypatch, offline
):
    def append_unless_undone(journal, kind, payload):
        if kind == UNDONE:
            raise NoRoom(Code.NO_SPACE, "the disk is full")
        return append(journal, kind, payload)

    append = segments.Journal.append
    async with with_a_document(tmp_path) as world:
        await world.save(b"other", b"other")
        await world.send_all()
        monkeypatch.setattr(segments, "SEGMENT_BYTES", 1)
        vfs = world.vfs
        inos = [(await vfs.lookup(1, name)).ino for name in (b"document", b"other")]
        document, other = [(await vfs.open(ino, os.O_RDWR, ROOT)).fh for ino in inos]
        for fh, offset in ((document, 0), (document, 2), (other, 0)):
            await vfs.write(fh, offset, b"T")
        world.disk.spill.clear()
        await vfs.flush(document)
        monkeypatch.setattr(
            segments, "SEGMENT_BYTES", 1 << 20
        )  # only the last record of the save shares its segment
        await vfs.flush(other)
        del world.disk.spill[next(iter(world.disk.spill))]
        with monkeypatch.context() as patch:
            patch.setattr(segments.Journal, "append", append_unless_undone)
            await world.restart(offline=offline)
        await world.restart(offline=offline)
        assert await world.read(b"document") == b"old"


@pytest.mark.trio
async def test_committed_changes_that_a_power_cut_took_from_the_journal_appear_at_the_first_contact(tmp_path):
    async with with_a_document(tmp_path) as world:
        before = world.journal.end
        await world.save(b"committed", b"committed")
        await world.send_all()
        world.close()
        world.cut_journal(before, torn=True)
        await world.restart()
        with pytest.raises(Refused):
            await world.read(b"committed")
        await world.save(b"offline", b"offline")
        await world.send_all()
        assert [await world.read(name) for name in (b"committed", b"offline")] == [b"committed", b"offline"]
        await assert_same(world.vfs, world.server, world.disk)


@pytest.mark.trio
async def test_a_network_that_goes_while_rows_are_rebuilt_leaves_errors_and_no_older_state(tmp_path):
    async with with_a_document(tmp_path) as world:
        await world.vfs.unlink(1, b"document")
        await world.save(b"new", b"new")
        world.meta.faults = [None, "before"]
        with contextlib.suppress(Unavailable):
            await world.vfs.rebase.rebase(nothing_touched())
        await world.vfs.writer.write()
        await world.restart()
        for name in (b"document", b"new"):
            with pytest.raises(Unavailable):
                await world.read(name)
        await world.send_all()
        assert await assert_same(world.vfs, world.server, world.disk) == 2
        assert await world.read(b"new") == b"new"


@pytest.mark.trio
async def test_without_the_local_database_an_offline_start_is_refused_and_keeps_the_changes(tmp_path):
    async with with_a_document(tmp_path) as world:
        await world.restart()
        await world.save(b"unsent", b"unsent")
        world.close()
        for path in tmp_path.glob("replica*"):
            path.unlink()
        with pytest.raises(Unavailable, match="cannot start offline"):
            await world.restart()
        await world.restart(offline=False)
        assert await world.read(b"unsent") == b"unsent"


@pytest.mark.trio
@pytest.mark.parametrize("answered", range(3))
async def test_a_start_that_loses_the_network_leaves_all_files_for_an_offline_start(tmp_path, answered):
    async with with_a_document(tmp_path) as world:
        await world.save(b"unsent", b"unsent")
        world.close()
        with pytest.raises(Unavailable):
            await world.start([None] * answered + ["before"])
        await world.restart()
        assert [await world.read(name) for name in (b"document", b"unsent")] == [b"old", b"unsent"]
        await world.save(b"more", b"more")
        await world.send_all()
        await assert_same(world.vfs, world.server, world.disk)
