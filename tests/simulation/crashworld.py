"""A mount that can be killed at any step, its server, and the model of what must survive."""

import stat
from pathlib import Path

from msgspec.structs import replace

from cloudverge_client.journal.records import ENTRY, HELD, WRITE, HeldRecord, WriteRecord
from cloudverge_client.space.startup import OwnerPolicy, open_vfs
from cloudverge_protocol.codec import decode
from cloudverge_protocol.errors import CloudVergeError
from cloudverge_protocol.memoryset import MemorySet
from cloudverge_protocol.operations import ChunkDone, Entry, Link, Rename, Setattr, Write
from cloudverge_protocol.rules import apply
from cloudverge_protocol.touched import inodes_met, names_met
from tests.fixtures.fakebytes import FakeBytes, FakeDisk
from tests.fixtures.fakespace import FakeMeta, FakeServer, contents_of


class World:
    """Successive mounts with one cache folder, one server, and the model of the expected state."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.server = FakeServer()
        self.server.on_commit = self.committing
        self.disk = FakeDisk()
        self.now_ns = 1000
        self.stamp = 0
        self.accepted: list[tuple[int, object]] = []  # journal position, operation
        self.order: list[object] = []  # operations as committed
        # dentry in a rename or link -> the file, and the bytes that it had at that time
        self.had: dict[int, tuple[int, bytes]] = {}
        self.floor: dict[int, bytes] = {}  # bytes that must survive a kill
        self.since: dict[int, list[bytes]] = {}  # later contents, which may survive a kill in part
        self.handles: dict[int, int] = {}  # inode -> fh
        self.corrections = set()  # of the times of folders in which an operation was overtaken
        self.shared, self.blurred = (
            set(),
            set(),
        )  # folders with waiting operations; those of them from before a kill
        self.vfs = None

    def clock(self) -> int:
        self.now_ns += 1
        return self.now_ns

    # --- start and kill ---

    async def start(self, faults: list[str | None]) -> None:
        while True:
            rights = self.server.open()
            self.meta = FakeMeta(self.server)
            self.meta.faults = faults
            try:
                self.vfs = await open_vfs(
                    self.folder,
                    rights,
                    self.meta,
                    lambda sink: FakeBytes(sink, self.disk),
                    OwnerPolicy(True, 0, 0),
                    clock_ns=self.clock,
                )
            except CloudVergeError:
                faults = []
                continue
            break
        self.rights = rights
        self.meta.faults = []
        vfs = self.vfs
        vfs.writer.in_thread = False
        self.bytes = vfs.content
        self.journal = vfs.ledger.journal
        append = self.journal.append

        def watched(kind: int, payload: bytes) -> int:
            segment = append(kind, payload)
            self.note(kind, payload)
            return segment

        self.journal.append = watched
        # records that the recovery has written before ``watched`` was installed
        self.note_recovered()

    def note_recovered(self) -> None:
        self.blurred |= self.shared
        known = {position for position, _ in self.accepted}
        for found in self.journal.scan(0):
            if found.end not in known and found.end > self.seen_end:
                self.note(found.kind, bytes(found.payload), found.end)
        self.seen_end = self.journal.end

    seen_end = 0

    def note(self, kind: int, payload: bytes, position: int | None = None) -> None:
        position = self.journal.end if position is None else position
        op = None
        if kind == ENTRY:
            op = decode(Entry, payload).op
        elif kind == WRITE:
            op = decode(Entry, bytes(decode(WriteRecord, payload).entry)).op
        elif kind == HELD:
            op = decode(HeldRecord, payload).op
            self.shared.update(decode(HeldRecord, payload).shared)
        is_of_times = isinstance(op, Setattr) and op.mtime_ns is not None and op.ino in self.shared
        if is_of_times and any(getattr(each, "now_ns", 0) == op.now_ns for _, each in self.accepted):
            self.corrections.add(op)
        elif op is not None:
            self.accepted.append((position, op))
        self.seen_end = position

    async def kill(self, cut: int, wipe: bool, faults: list[str | None], step_began: int) -> None:
        journal = self.journal
        ends = [position for position in self.record_ends() if position > step_began]
        journal.close()
        self.vfs.ledger.rows.replica.close()
        if ends and cut:
            self.undo_floors()
            keep = ([step_began, *ends])[max(0, len(ends) - cut)]
            self.cut_journal(keep, torn=cut % 2 == 0)
            self.accepted = [(position, op) for position, op in self.accepted if position <= keep]
            self.seen_end = keep
        if wipe:
            for path in self.folder.glob("replica*"):
                path.unlink()
        self.handles.clear()
        await self.start(faults)
        await self.check_after_kill()

    def remember_floors(self) -> None:
        """Save the expected contents before a step that a kill may undo."""
        self.before = dict(self.floor), {ino: list(held) for ino, held in self.since.items()}

    before: tuple[dict[int, bytes], dict[int, list[bytes]]] = ({}, {})

    def undo_floors(self) -> None:
        """The kill has undone the last step, so that its contents may survive but need not."""
        floor, since = self.before
        for ino, held in self.since.items():
            since[ino] = since.get(ino, [b""]) + held
        self.floor, self.since = floor, since

    def record_ends(self) -> list[int]:
        return [found.end for found in self.journal.scan(0)]

    def cut_journal(self, keep: int, torn: bool) -> None:
        for path in sorted((self.folder / "journal").glob("*.log")):
            segment = int(path.stem)
            if segment > keep >> 32:
                path.unlink()
            elif segment == keep >> 32:
                data = path.read_bytes()
                size = keep & 0xFFFFFFFF
                path.write_bytes(data[:size] + (data[size : size + 5] if torn else b""))

    # --- the model ---

    def model(self) -> MemorySet:
        rows = MemorySet.with_root(now_ns=1)
        for _, op in self.accepted:
            apply(op, rows)
        return rows

    def committing(self, entry) -> None:
        op = entry.op
        assert op not in self.order or isinstance(op, Write) or op in self.corrections, (
            f"committed twice: {op}"
        )
        self.order.append(op)
        _, had = self.had.get(op.dentry, (0, None)) if isinstance(op, Rename | Link) else (0, None)
        if had is not None:
            now = contents_of(self.server, self.disk, op.ino)
            assert len(now) >= len(had), f"{op}: {now!r} is less than {had!r}"
            for before, after in zip(had, now, strict=False):
                assert after >= before, f"{op}: {now!r} misses bytes of {had!r}"

    def check_order(self) -> None:
        """Operations with a common row are committed in order (I1), except writes, which wait for their bytes.

        Changes of different names in a folder, and of its times, may overtake each other (I29).
        """
        place = {op: index for index, op in enumerate(self.order)}
        last, inside = {}, {}
        for _, op in self.accepted:
            if isinstance(op, Write | ChunkDone) or op in self.corrections:
                continue
            at = place.get(op, 1 << 60)
            folders = {getattr(op, field) for field in ("parent", "new_parent") if hasattr(op, field)}
            is_of_times = isinstance(op, Setattr) and (op.mode, op.uid, op.gid) == (None, None, None)
            for row in (*inodes_met(op), *names_met(op)):
                earlier = [*last.get(row, ()), *(() if row in folders else inside.get(row, ()))]
                for before in earlier:
                    assert before[0] <= at, f"{op} came before {before[1]}"
                if row in folders or is_of_times:
                    inside.setdefault(row, []).append((at, op))
                else:
                    last[row] = [(at, op)]

    async def content(self, ino: int) -> bytes:
        size = (await self.vfs.getattr(ino)).size
        return await self.bytes.read(ino, 0, size)

    async def changed(self, ino: int, is_safe: bool) -> None:
        """Note the new content of a file. With ``is_safe``, it must survive a kill."""
        now = await self.content(ino)
        if is_safe:
            self.floor[ino], self.since[ino] = now, [now]
        else:
            self.since.setdefault(ino, [b""]).append(now)

    async def cut(self, ino: int, is_safe: bool) -> None:
        """Note a truncation. While the servers are away, a waiting rename does not need the removed bytes."""
        await self.changed(ino, is_safe)
        if self.rights.contact.is_away:
            now = await self.content(ino)
            for entry, (waited, had) in self.had.items():
                if waited == ino:  # bytes added later do not belong to the rename
                    self.had[entry] = ino, bytes(map(min, had, now, strict=False))

    async def check_after_kill(self) -> None:
        await self.check_view()
        for ino in {entry.ino for entry in self.model().dentries.values()}:
            if not stat.S_ISREG((await self.vfs.getattr(ino)).mode):
                continue
            now, history = await self.content(ino), self.since.get(ino, [b""])
            sizes = {len(held) for held in history}  # unclosed bytes may survive in part
            assert min(sizes) <= len(now) <= max(sizes), f"{ino}: size {len(now)}, had {history}"
            for index, byte in enumerate(now):
                possible = {held[index] for held in history if index < len(held)} | (
                    {0} if len({len(held) for held in history}) > 1 else set()
                )
                assert byte in possible, f"{ino}: {now!r} at {index}, had {history}"
            self.floor[ino], self.since[ino] = now, [now]

    async def check_view(self) -> None:
        model = self.model()
        seen = await self.walk(1, model)
        named = {entry.ino for entry in model.dentries.values()} | {1}
        assert seen == named
        self.check_order()
        assert len(self.server.applied) == len(set(self.server.applied))

    async def walk(self, ino: int, model: MemorySet) -> set[int]:
        seen = {ino}
        fh = await self.vfs.opendir(ino)
        listed = []
        after = 0
        while part := await self.vfs.readdir(fh, after, 3):
            listed += part
            after = part[-1][2]
        await self.vfs.releasedir(fh)
        expected = [(entry.name, entry.ino) for entry in model.listing(ino)]
        assert [(name, row.ino) for name, row, _ in listed[2:]] == expected
        assert [name for name, _, _ in listed[:2]] == [b".", b".."]
        for name, row, _ in listed[2:]:
            assert await self.vfs.lookup(ino, name) == row
            want = model.inode(row.ino)
            self.same(row, want)
            if row.is_dir:
                seen |= await self.walk(row.ino, model)
            else:
                seen.add(row.ino)
            assert dict(model.xattrs(row.ino)) == {
                key: await self.vfs.getxattr(row.ino, key) for key in await self.vfs.listxattr(row.ino)
            }
        return seen

    def sharpened(self, row, want):
        """After a kill, a folder can have the times of an overtaken operation, but no later ones."""
        if row.ino in self.blurred and row.ctime_ns <= want.ctime_ns:
            return replace(row, mtime_ns=want.mtime_ns, ctime_ns=want.ctime_ns)
        return row

    def same(self, row, want) -> None:
        row = self.sharpened(row, want)
        stable = ("ino", "uid", "gid", "nlink", "rdev", "parent", "entries", "target", "btime_ns")
        if row.ino not in self.vfs.ledger.pendings:
            stable += ("size", "mtime_ns", "ctime_ns", "mode")
        for name in stable:
            assert getattr(row, name) == getattr(want, name), (name, row, want)
