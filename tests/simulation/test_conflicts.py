"""A device works offline while other devices change the same space. It then returns, sometimes after a kill.

Afterwards, all contents written offline and all contents written by other devices must be in a file. No operation is
refused or set aside, and the device sees exactly the committed files.
"""

import os
import re
import tempfile
from pathlib import Path

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from cloudverge_client.journal.outbox import entry_of
from cloudverge_client.journal.reconcile import content_changed
from cloudverge_client.operations.filesystem import Caller, SetattrRequest
from cloudverge_client.space.refusedfiles import save_files
from cloudverge_client.space.startup import OwnerPolicy, open_vfs
from cloudverge_protocol import operations as op
from cloudverge_protocol.errors import CloudVergeError
from cloudverge_protocol.inodes import Extent
from tests.fixtures.fakebytes import FakeBytes, FakeDisk
from tests.fixtures.fakespace import FakeMeta, FakeServer, assert_same, contents_of

pytestmark = pytest.mark.trio

ROOT = Caller(0, 0, 1, 0o22)
NAMES = (b"a", b"b", b"c")
MEMORY = "/dev/shm" if Path("/dev/shm").is_dir() else None
THEIR_CHUNK = 1 << 40


class Killed(BaseException):
    """The process of the device ends here."""


class World:
    """One device with a real mount, and others that change the committed state."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.server = FakeServer()
        self.disk = FakeDisk()
        self.texts = 0
        self.faults: list[str | None] = []  # of the next requests, see ``FakeMeta``
        self.saves_refused = True

    async def start(self) -> None:
        self.rights = self.server.open()
        meta = FakeMeta(self.server)
        meta.faults = self.faults
        self.vfs = await open_vfs(
            self.folder,
            self.rights,
            meta,
            lambda sink: FakeBytes(sink, self.disk),
            OwnerPolicy(True, 0, 0),
            save_files=(lambda *each: save_files(self.vfs.content, *each)) if self.saves_refused else None,
        )
        self.vfs.writer.in_thread = False

    async def come_back(self, is_killed: bool, records: int = 0) -> None:
        """Return and store everything. With ``records``, the device is killed after so many further journal records."""
        if records:
            try:
                await self._come_back(is_killed, records)
            except* Killed:
                pass
            is_killed = True
        await self._come_back(is_killed, 0)

    def kill_after(self, records: int) -> None:
        journal = self.vfs.ledger.journal
        append, left = journal.append, records

        def dying(kind: int, payload: bytes) -> int:
            nonlocal left
            left -= 1
            segment = append(kind, payload) if left >= 0 else 0
            if left <= 0:
                raise Killed
            return segment

        journal.append = dying

    async def _come_back(self, is_killed: bool, records: int) -> None:
        if is_killed:
            self.vfs.abandon()
            await self.start()
        else:
            self.rights.reopen()
        if records:
            self.kill_after(records)
        await self.store()

    async def store(self) -> None:
        await self.vfs.changes.until(self.server.seq)
        for _ in range(3):
            await self.vfs.content.upload_all()
            while len(self.vfs.ledger.outbox):
                await self.vfs.shipper.ship_once()
        await self.vfs.writer.write()

    def text(self, who: bytes) -> bytes:
        self.texts += 1
        return b"<%s%d>" % (who, self.texts)

    def is_new(self, content: bytes, since: int) -> bool:
        """Whether another device has written this content after the text with the number ``since``."""
        found = re.fullmatch(rb"<theirs(\d+)>", content)
        return found is not None and int(found[1]) > since

    def folders(self) -> list[int]:
        return [row.ino for row in self.server.rows.inodes.values() if row.is_dir and row.nlink]

    # --- the device --------------------------------------------------------------------------------------

    async def step(self, kind: str, a: int, b: int) -> None:
        vfs, name, other = self.vfs, NAMES[a % 3], NAMES[b % 3]
        folders = self.folders()
        parent, place = folders[a % len(folders)], folders[b % len(folders)]
        if kind == "save":
            await self.save(parent, b"new", b % 2)
            await vfs.rename(parent, b"new", parent, name, 0)
        elif kind == "write":
            await self.save(parent, name, b % 4)
        elif kind == "folder":
            await vfs.mkdir(parent, name, 0o755, ROOT)
        elif kind == "unlink":
            await vfs.unlink(parent, name)
        elif kind == "rmdir":
            await vfs.rmdir(parent, name)
        elif kind == "rename":
            await vfs.rename(parent, name, place, other, b % 2 * 2)
        elif kind == "link":
            await vfs.link((await vfs.lookup(parent, name)).ino, place, other)
        elif kind == "mode":
            await vfs.setattr((await vfs.lookup(parent, name)).ino, SetattrRequest(mode=0o600 + b), ROOT)
        elif kind == "size":
            await vfs.setattr((await vfs.lookup(parent, name)).ino, SetattrRequest(size=b), ROOT)
        elif kind == "upload":
            await vfs.content.upload_all()
        else:
            await vfs.writer.write()

    async def save(self, parent: int, name: bytes, offset: int) -> None:
        fh, _ = await self.vfs.create(parent, name, 0o644, os.O_RDWR, ROOT)
        try:
            await self.vfs.write(fh, offset, self.text(b"mine"))
            await self.vfs.flush(fh)
        finally:
            await self.vfs.release(fh)

    async def unsent(self) -> set[bytes]:
        """The contents of all files that this device has written, and not committed."""
        vfs = self.vfs
        written = set(vfs.content.dirty)
        for item in vfs.ledger.outbox:
            written.update(content_changed(entry_of(item).op))
        for held in vfs.ledger.holding.held.values():
            written.update(content_changed(held.op))
        found = set()
        for ino in written:
            node = vfs.ledger.rows.node(ino)
            if node is not None and node.row is not None and node.row.nlink:
                row = await self.vfs.getattr(ino)
                found.add(await vfs.content.read(ino, 0, row.size))
        return found

    # --- others ------------------------------------------------------------------------------------------

    def elsewhere(self, kind: str, a: int, b: int) -> None:
        rows, folders = self.server.rows, self.folders()
        parent, place = folders[a % len(folders)], folders[b % len(folders)]
        name, other = NAMES[a % 3], NAMES[b % 3]
        entry, there = rows.dentry(parent, name), rows.dentry(place, other)
        ino, target = entry.ino if entry else 0, there.ino if there else 0
        new = self.server.take_ids(2)
        now = 10**18 + new
        if kind == "write":
            if not ino:
                self.commit(op.Create(parent, name, new, new + 1, 0o100644, 5, 5, now))
            text, chunk = self.text(b"theirs"), self.disk.chunks[THEIR_CHUNK]
            extent = Extent(0, len(text), THEIR_CHUNK, len(chunk))
            chunk.extend(text)
            self.commit(op.Write(ino or new, (extent,), len(text), now, now))
        elif kind == "folder":
            self.commit(op.Create(parent, name, new, new + 1, 0o40755, 5, 5, now))
        elif kind == "unlink":
            self.commit(op.Unlink(parent, name, ino, False, now))
        elif kind == "rmdir":
            self.commit(op.Rmdir(parent, name, ino, False, now))
        elif kind == "rename":
            self.commit(op.Rename(parent, name, place, other, ino, target, 0, False, new, 0, now))
        elif kind == "link":
            self.commit(op.Link(ino, place, other, new, now))
        elif kind == "mode":
            self.commit(op.Setattr(ino, now, mode=0o700))

    def commit(self, operation: op.Operation) -> None:
        try:
            self.server.commit(op.Entry(99, 1, operation), session=99)
        except CloudVergeError:
            pass

    def committed(self) -> list[bytes]:
        """The contents of all files with a name."""
        rows = self.server.rows.inodes.values()
        return [contents_of(self.server, self.disk, row.ino) for row in rows if row.is_file and row.nlink]


OTHERS = ("write", "write", "folder", "unlink", "rmdir", "rename", "link", "mode")
OURS = (*OTHERS, "save", "save", "size", "upload", "replica")
small = st.integers(0, 8)
ours = st.lists(st.tuples(st.sampled_from(OURS), small, small), max_size=15)
theirs = st.lists(st.tuples(st.sampled_from(OTHERS), small, small), max_size=8)
rounds = st.lists(st.tuples(ours, theirs, st.booleans(), st.integers(0, 12)), min_size=1, max_size=3)


@given(ours, rounds)
async def test_no_contents_written_offline_or_by_other_devices_are_lost(before, program) -> None:
    await play(before, program)


@pytest.mark.soak
@pytest.mark.timeout(3000)
@given(ours, rounds)
@settings(max_examples=3000)
async def test_no_contents_are_lost_in_many_more_histories(before, program) -> None:
    await play(before, program)


async def play(before, program, make_world=World) -> None:
    with tempfile.TemporaryDirectory(dir=MEMORY) as folder:
        world = make_world(Path(folder))
        await world.start()
        await work(world, before)
        await world.come_back(is_killed=False)
        for own, others, is_killed, records in program:
            at_start = world.texts
            await work(world, own)
            mine, before = await world.unsent(), world.texts
            for step in others:
                world.elsewhere(*step)
            theirs = {text for text in world.committed() if world.is_new(text, before)}
            await world.come_back(is_killed, records)
            found = world.committed()
            assert not theirs - set(found), (theirs, found)
            check_own(mine, found, at_start if is_killed or records else None)
            assert not world.server.refused
            assert not world.vfs.aside.count
            await assert_same(world.vfs, world.server, world.disk)
        world.vfs.abandon()


def check_own(mine: set[bytes], found: list[bytes], after_kill: int | None) -> None:
    """The contents that the device has written are in the committed files.

    After a kill, only texts with numbers above ``after_kill`` must be there. The device may have read older texts from
    the server, if the local database was not written yet.
    """
    if after_kill is None:
        assert not mine - set(found), (mine, found)
        return
    numbers = {int(number) for content in mine for number in re.findall(rb"<mine(\d+)>", content)}
    texts = [b"<mine%d>" % number for number in numbers if number > after_kill]
    assert not [text for text in texts if not any(text in each for each in found)], (texts, found)


async def work(world: World, program) -> None:
    for step in program:
        try:
            await world.step(*step)
        except CloudVergeError:
            pass
