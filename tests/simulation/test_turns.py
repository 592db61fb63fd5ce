"""Two devices use the same folders in turn, as their leases allow. Each must always see what the other one has done.

A device has a folder until the other one wants to change it, and then commits its changes in it first. Its changes in
other folders may still wait. Meanwhile the oplog can be lost, requests fail, and the device is killed. The model
contains the names and contents that all programs must see. All limits are small.
"""

import os
import stat
import tempfile
from pathlib import Path

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from cloudverge_client.operations.filesystem import Caller, SetattrRequest
from cloudverge_client.space.startup import OwnerPolicy, open_vfs
from cloudverge_protocol import operations as op
from cloudverge_protocol.errors import Unavailable
from cloudverge_protocol.inodes import Extent
from cloudverge_protocol.messages import Change
from cloudverge_protocol.touched import inodes_met, names_met
from tests.fixtures.fakebytes import FakeBytes, FakeDisk
from tests.fixtures.fakespace import FakeMeta, FakeServer, assert_same

pytestmark = [pytest.mark.trio, pytest.mark.usefixtures("tiny_limits")]

ROOT = Caller(0, 0, 1, 0o22)
NAMES = (b"a", b"b", b"c", b"d")
MEMORY = "/dev/shm" if Path("/dev/shm").is_dir() else None
THEIR_CHUNK = 1 << 40


class World:
    """``held``: the folders that our device may use. ``names`` and ``contents`` are the model."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.server, self.disk = FakeServer(), FakeDisk()
        self.names: dict[tuple[int, bytes], int] = {}
        self.contents: dict[int, bytes] = {}
        self.folders = [1]
        self.held = {1}
        self.open: dict[int, int] = {}  # inode -> handle of a program that writes
        self.texts = 0
        self.now_ns = 1000

    def clock(self) -> int:
        self.now_ns += 1
        return self.now_ns

    async def start(self) -> None:
        self.meta = FakeMeta(self.server)
        self.vfs = await open_vfs(
            self.folder,
            self.server.open(),
            self.meta,
            lambda sink: FakeBytes(sink, self.disk),
            OwnerPolicy(True, 0, 0),
            clock_ns=self.clock,
        )
        self.vfs.writer.in_thread = False

    async def make_folders(self) -> None:
        for name in NAMES[:2]:
            row = await self.vfs.mkdir(1, name, 0o755, ROOT)
            self.names[1, name] = row.ino
            self.folders.append(row.ino)
            self.held.add(row.ino)
        await self.vfs.writer.write()

    def text(self) -> bytes:
        self.texts += 1
        return b"<%d>" % self.texts

    # --- leases ------------------------------------------------------------------------------------------

    async def take(self, *folders: int, is_told: bool) -> None:
        """Our device gets these folders, and what others have changed."""
        if not self.held.issuperset(folders):
            changes = self.changes() if is_told else ()
            await self.patiently(lambda: self.vfs.changes.until(self.server.seq, changes))
            self.held.update(folders)

    def changes(self) -> list[Change]:
        told = []
        for entry in self.server.oplog:
            if entry.seq > self.vfs.ledger.seq:
                made = entry.op.ino if isinstance(entry.op, op.Create) else 0
                met = tuple(ino for ino in inodes_met(entry.op) if ino != made)
                told.append(Change(entry.seq, entry.seq, entry.session, met, names_met(entry.op)))
        return told

    async def give(self, *folders: int) -> None:
        """Our device commits its changes of these folders, and does not use them any more."""
        returned = self.held & set(folders)
        if not returned:
            return
        vfs = self.vfs
        if vfs.guard.folder_moves:
            returned = set(self.held)
        for (parent, _), ino in self.names.items():
            if parent in returned:
                if ino in self.open:
                    await self.vfs.release(self.open.pop(ino))
                await vfs.content.upload(ino)
        met = returned | {ino for (parent, _), ino in self.names.items() if parent in returned}
        await vfs.barriers.entered([held for held in vfs.ledger.holding.held.values() if met & set(held.met)])
        await self.ship()
        assert not met & vfs.ledger.pendings.keys()
        assert not any(met & set(held.met) for held in vfs.ledger.holding.held.values())
        self.held -= returned

    async def ship(self) -> None:
        while len(self.vfs.ledger.outbox):
            await self.patiently(self.vfs.shipper.ship_once)

    async def patiently(self, work) -> None:
        while True:
            try:
                return await work()
            except Unavailable:
                pass

    # --- steps -------------------------------------------------------------------------------------------

    async def step(self, kind: str, a: int, b: int, c: int) -> None:
        vfs = self.vfs
        if kind == "upload":
            await vfs.content.upload_all()
        elif kind == "ship":
            await self.patiently(vfs.shipper.ship_once)
        elif kind == "replica":
            await vfs.writer.write()
        elif kind == "catch up":
            await self.patiently(lambda: self.vfs.changes.until(self.server.seq))
        elif kind == "forget":
            if not vfs.ledger.cover.is_doubtful:  # or it takes some of its own changes for those of others
                self.server.feed_from = self.server.seq
        elif kind == "fail":
            self.meta.faults = [(None, "before", "after")[each % 3] for each in (a, b, c)]
        elif kind == "kill":
            await self.kill()
        else:
            await self.change(kind, self.folders[a % 3], NAMES[b % 4], self.folders[c % 3], NAMES[c // 3])
        await self.look()

    async def kill(self) -> None:
        for fh in self.open.values():
            await self.vfs.release(fh)
        self.open.clear()
        self.server.feed_from = 0  # for the same reason
        self.vfs.abandon()
        await self.start()

    async def change(self, kind: str, parent: int, name: bytes, place: int, other: bytes) -> None:
        """Change something on our device, or on the other one."""
        ino, target = self.names.get((parent, name), 0), self.names.get((place, other), 0)
        who, _, what = kind.partition(" ")
        is_file = ino in self.contents
        if not is_file and (ino or what != "write") and what != "rename":
            return
        if what == "rename" and (not ino or ino == target or not self.fits(ino, target, place)):
            return
        folders = (parent, place) if what == "rename" else (parent,)
        moved = [each for each in (ino, target) if each in self.folders]
        if who == "our":
            await self.take(*folders, *moved, is_told=self.texts % 2 > 0)
            ino = await self.ours(what, parent, name, ino, place, other)
        else:
            await self.give(*folders, *moved)
            ino = self.theirs(what, parent, name, ino, place, other, target)
        if what == "rename":
            self.names[place, other] = self.names.pop((parent, name))
        elif what == "unlink":
            del self.names[parent, name]
        else:
            self.names[parent, name] = ino

    def fits(self, ino: int, target: int, place: int) -> bool:
        """Whether a rename is possible: files replace files, and folders are not moved into themselves."""
        if ino in self.contents:
            return not target or target in self.contents
        above = {child: parent for (parent, _), child in self.names.items()}
        while place != 1 and place != ino:
            place = above[place]
        return not target and place != ino

    async def ours(self, what: str, parent: int, name: bytes, ino: int, place: int, other: bytes) -> int:
        vfs = self.vfs
        if what == "write":
            text = self.text()
            if ino not in self.open:
                fh, row = await vfs.create(parent, name, 0o644, os.O_RDWR, ROOT)
                assert row.ino == ino or not ino
                self.open[ino := row.ino] = fh
            await vfs.write(self.open[ino], 0, text)
            if self.texts % 3:
                await vfs.flush(self.open[ino])
                await vfs.release(self.open.pop(ino))
            self.contents[ino] = text + self.contents.get(ino, b"")[len(text) :]
        elif what == "size":
            await vfs.setattr(ino, SetattrRequest(size=2), ROOT)
            self.contents[ino] = self.contents[ino][:2].ljust(2, b"\0")
        elif what == "unlink":
            await vfs.unlink(parent, name)
        else:
            await vfs.rename(parent, name, place, other, 0)
        return ino

    def theirs(
        self, what: str, parent: int, name: bytes, ino: int, place: int, other: bytes, target: int
    ) -> int:
        new = self.server.take_ids(2)
        now = self.clock()
        if what == "write":
            if not ino:
                self.commit(op.Create(parent, name, ino := new, new + 1, 0o100644, 5, 5, now))
            text, chunk = self.text(), self.disk.chunks[THEIR_CHUNK]
            extent = Extent(0, len(text), THEIR_CHUNK, len(chunk))
            chunk.extend(text)
            self.contents[ino] = text + self.contents.get(ino, b"")[len(text) :]
            self.commit(op.Write(ino, (extent,), len(self.contents[ino]), now, now))
        elif what == "size":
            self.commit(op.Truncate(ino, 2, now))
            self.contents[ino] = self.contents[ino][:2].ljust(2, b"\0")
        elif what == "unlink":
            self.commit(op.Unlink(parent, name, ino, False, now))
        else:
            self.commit(op.Rename(parent, name, place, other, ino, target, 0, False, new, 0, now))
        return ino

    def commit(self, operation: op.Operation) -> None:
        self.server.commit(op.Entry(99, 1, operation), session=99)

    async def content(self, row) -> bytes:
        return await self.vfs.content.read(row.ino, 0, row.size)

    async def look(self) -> None:
        """The programs of our device see all names and contents in the folders that it has."""
        for folder in sorted(self.held):
            fh = await self.patiently(lambda folder=folder: self.vfs.opendir(folder))
            listed = await self.patiently(lambda fh=fh: self.vfs.readdir(fh, 0, 100))
            await self.vfs.releasedir(fh)
            expected = {name: ino for (parent, name), ino in self.names.items() if parent == folder}
            assert {name: row.ino for name, row, _ in listed[2:]} == expected
            for _, row, _ in listed[2:]:
                if stat.S_ISREG(row.mode):
                    content = await self.patiently(lambda row=row: self.content(row))
                    assert content == self.contents[row.ino]


CHANGES = ("write", "write", "write", "rename", "rename", "unlink", "size")
OURS, THEIRS = [f"our {each}" for each in CHANGES], [f"their {each}" for each in CHANGES]
EVENTS = ("upload", "ship", "replica", "catch up", "forget", "fail", "kill")
steps = st.lists(
    st.tuples(
        st.sampled_from((*OURS, *OURS, *THEIRS, *EVENTS)),
        st.integers(0, 2),
        st.integers(0, 3),
        st.integers(0, 11),
    ),
    min_size=15,
    max_size=40,
)


@given(steps)
@settings(max_examples=40)
async def test_a_device_sees_all_changes_of_the_other_one_and_keeps_its_own(program) -> None:
    await play(program)


@pytest.mark.soak
@pytest.mark.timeout(3000)
@given(steps)
@settings(max_examples=3000)
async def test_two_devices_see_the_same_files_in_many_more_histories(program) -> None:
    await play(program)


async def play(program) -> None:
    with tempfile.TemporaryDirectory(dir=MEMORY) as folder:
        world = World(Path(folder))
        await world.start()
        await world.make_folders()
        for step in program:
            await world.step(*step)
        await world.give(*world.folders)
        await world.take(*world.folders, is_told=False)
        assert not world.server.refused
        assert not world.vfs.aside.count
        await world.look()
        await assert_same(world.vfs, world.server, world.disk)
        world.vfs.abandon()
