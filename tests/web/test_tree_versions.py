"""The versions of folders. An app lists only folders whose version has changed since its last list."""

import copy
import errno
import random
import shutil
import stat
from contextlib import suppress

import pytest
import trio
from msgspec.structs import replace

from cloudverge_client.api import treeversions
from cloudverge_client.api.treeversions import TreeVersions
from cloudverge_protocol.errors import Code, Refused
from cloudverge_protocol.operations import Create, Entry, Link, Rename, Rmdir, Setattr, Unlink
from cloudverge_web import versionfile
from cloudverge_web.versionfile import VersionFile
from tests.client.conftest import ROOT, Mounts
from tests.fixtures.fakespace import FakeServer


@pytest.mark.trio
async def test_an_app_lists_a_folder_again_after_the_servers_have_refused_to_delete_a_file(tmp_path):
    """Else it would never get back the copy that it has deleted."""
    mounts = Mounts(tmp_path)
    vfs = await mounts.start()
    await mounts.file(1, b"kept")
    await mounts.settle()
    versions = TreeVersions(vfs)
    mounts.server.refuse = lambda entry: (Code.STALE, "no") if isinstance(entry.op, Unlink) else None
    await vfs.unlink(1, b"kept")
    without = await versions.of(1)
    assert b"kept" not in await mounts.names(1)
    await mounts.settle()
    assert b"kept" in await mounts.names(1)
    assert await versions.of(1) != without
    mounts.kill()


class Server:
    """A web server with one space. Another device changes the space, too."""

    def __init__(self, folder):
        self.folder, self.mounts, self.history = folder, Mounts(folder), 0

    async def open(self):
        self.vfs = await self.mounts.again()
        self.versions, self.file = TreeVersions(self.vfs), VersionFile(self.folder, f"history {self.history}")
        await self.file.load(self.versions)

    async def save(self):
        await self.file.save(self.versions)

    async def close(self):
        (end := trio.Event()).set()
        await self.file.keep(self.versions, end)

    def commit(self, op):
        self.mounts.server.commit(Entry(77, 1, op), session=99)

    def create(self, parent, name, kind=stat.S_IFREG):
        ino = self.mounts.server.take_ids(2)
        self.commit(Create(parent, name, ino, ino + 1, kind | 0o755, 0, 0, 1))
        return ino

    def lose_journal(self):
        """With the cached rows. The saved versions stay."""
        self.mounts.kill()
        shutil.rmtree(self.folder / "journal")
        for path in self.folder.glob("replica.*"):
            path.unlink()

    async def trees(self, ino=1):
        """All that is at and below each folder, as an app would be shown it."""
        found, below = {}, []
        for name, row, _ in (await self.vfs.listing.listdir(ino, 0, 10_000))[2:]:
            found |= await self.trees(row.ino) if row.is_dir else {}
            below.append((name, row.ino, found[row.ino] if row.is_dir else (row.mtime_ns, row.size)))
        return found | {ino: sorted(below)}

    async def of(self, folders):
        return {ino: await self.versions.of(ino) for ino in folders}


class Model(Server):
    """Random steps. ``shown`` has the tree of each version that an app was ever given."""

    def __init__(self, folder, seed):
        super().__init__(folder)
        self.choose, self.shown, self.count = random.Random(seed), {}, 0

    def names(self, ino=1):
        for entry in self.mounts.server.rows.listing(ino):
            yield entry
            yield from self.names(entry.ino) if entry.kind == stat.S_IFDIR else ()

    def pick(self):
        """A folder, a new name, and an existing one."""
        self.count += 1
        names = list(self.names())
        folders = [1, *(each.ino for each in names if each.kind == stat.S_IFDIR)]
        return self.choose.choice(folders), b"%d" % self.count, self.choose.choice(names)

    def change_elsewhere(self, has_links=False):
        (folder, name, old), new = self.pick(), self.mounts.server.take_ids(2)
        remove = Rmdir if old.kind == stat.S_IFDIR else Unlink
        ops = [
            Create(folder, name, new, new + 1, stat.S_IFDIR | 0o755, 0, 0, 1),
            Create(folder, name, new, new + 1, stat.S_IFREG | 0o644, 0, 0, 1),
            Setattr(old.ino, 1, mtime_ns=self.count),
            Rename(old.parent, old.name, folder, name, old.ino, 0, 0, False, new, 0, 1),
            *[remove(old.parent, old.name, old.ino, False, 1)] * (len(list(self.names())) > 5),
            *[Link(old.ino, folder, name, new, 1)] * has_links,
        ]
        with suppress(Refused):
            self.commit(self.choose.choice(ops))

    async def change_here(self):
        """It stays unsent."""
        folder, name, old = self.pick()
        with suppress(Refused):
            if self.choose.random() < 0.5:
                await self.mounts.file(folder, name, b"new")
                await self.vfs.content.upload_all()
            else:
                await self.vfs.rename(old.parent, old.name, folder, name, 0)

    async def begin(self):
        for top in (b"a", b"b", b"c"):
            self.create(self.create(self.create(1, top, stat.S_IFDIR), b"sub", stat.S_IFDIR), b"file")
        await self.open()

    async def look(self):
        """Returns the versions of all folders, after it has checked that none stands for two trees."""
        await self.versions.of(1)  # an app gets the version first
        trees = await self.trees()
        versions = await self.of(trees)
        for ino, tree in trees.items():
            assert self.shown.setdefault((ino, versions[ino]), tree) == tree
        return versions

    async def hear(self):
        await self.vfs.changes.until(self.mounts.server.seq)

    async def interrupt(self, backup):
        """The space is closed, killed or stays open, and something else may go wrong."""
        server, path = self.mounts.server, self.folder / versionfile.NAME
        match self.choose.choice(("none", "none", "none", "gap", "damage", "restore", "open gap")):
            case "gap":
                server.feed_from = server.seq
            case "open gap" if not len(self.vfs.ledger.outbox):
                server.feed_from = server.seq
                return await self.hear()
            case "damage" if path.exists():
                stored = bytearray(path.read_bytes())
                stored[self.choose.randrange(len(stored))] ^= 1
                path.write_bytes(stored)
            case "restore":  # seqs and inode numbers repeat
                self.lose_journal()
                self.mounts.server, self.history = copy.deepcopy(backup), self.history + 1
                for _ in range(self.choose.randrange(30)):
                    self.change_elsewhere()
        await self.open()
        await self.look()
        return await self.mounts.settle()


@pytest.mark.slow
@pytest.mark.trio
@pytest.mark.parametrize("seed", range(12))
async def test_one_version_never_stands_for_two_trees(tmp_path, monkeypatch, seed):
    if seed % 3 == 0:
        hide_homes(monkeypatch)
    model = Model(tmp_path, seed)
    await model.begin()
    backup, chance = copy.deepcopy(model.mounts.server), model.choose.random
    for _ in range(40):
        await model.hear()
        await model.change_here()
        for step in (model.look, model.save):
            if chance() < 0.6:
                await step()
        if (fate := chance()) < 0.2:
            model.lose_journal()
            await model.open()
        elif fate < 0.4:
            await model.open()
            await model.look()
        await model.mounts.settle()
        for _ in range(model.choose.randrange(4)):
            model.change_elsewhere(has_links=seed % 2 == 0)
        for step in (model.hear, model.look, model.save):
            if chance() < 0.5:
                await step()
        if chance() < 0.6:
            await model.interrupt(backup)
    model.mounts.kill()


@pytest.mark.trio
@pytest.mark.parametrize("seed", range(6))
async def test_a_folder_without_changes_below_it_keeps_its_version(tmp_path, seed):
    """A kill can change a version once more, if the last change came after the last save."""
    model = Model(tmp_path, seed)
    await model.begin()
    rows, kept = model.mounts.server.rows, 0

    def last_changes(ino):
        below = (each.ino for each in model.names(ino))
        return max(rows.inode(each).version for each in (ino, *below))

    for _ in range(30):
        before, saved_seq = await model.look(), model.mounts.server.seq
        await model.save()
        await model.change_here()
        await model.mounts.settle()
        for step in (model.hear, model.open):
            model.change_elsewhere()
            await step()
            await model.look()
        for ino, version in (await model.look()).items():
            if last_changes(ino) <= saved_seq:
                assert version == before[ino]
                kept += 1
    assert kept > 30
    model.mounts.kill()


def hide_homes(monkeypatch):
    """As for a guest, rows from the metaserver do not tell the folder of a file."""

    def hiding(answer):
        def hidden(server, request):
            reply = answer(server, request)
            rows = (row if row.is_dir else replace(row, parent=0) for row in reply.inodes)
            return replace(reply, inodes=tuple(rows))

        return hidden

    for name in ("tree", "load"):
        monkeypatch.setattr(FakeServer, name, hiding(getattr(FakeServer, name)))


@pytest.fixture
async def server(tmp_path):
    """Its versions are saved. ``busy`` and ``calm`` are two folders, and ``before`` has their versions."""
    made = Server(tmp_path)
    made.busy, made.calm = made.create(1, b"busy", stat.S_IFDIR), made.create(1, b"calm", stat.S_IFDIR)
    await made.open()
    made.before = await made.of((made.busy, made.calm))
    await made.save()
    yield made
    made.mounts.kill()


async def changed(server):
    return [ino for ino, version in (await server.of(server.before)).items() if version != server.before[ino]]


@pytest.mark.trio
async def test_many_changes_need_few_requests_and_only_folders_are_remembered(server):
    for number in range(3000):
        server.create(server.busy, b"%d" % number)
    await server.open()
    calls = server.mounts.server.calls
    assert await changed(server) == [server.busy]
    assert server.mounts.server.calls - calls < 15
    assert set(server.versions.checkpoint().versions) == {1, server.busy}


@pytest.mark.trio
@pytest.mark.parametrize("limit", ["KNOWN_MAX", "ENTRIES_MAX"])
async def test_all_versions_change_after_more_changes_than_the_limit(server, monkeypatch, limit):
    monkeypatch.setattr(treeversions, limit, 10)
    for number in range(11):
        server.create(server.busy, b"%d" % number)
    await server.open()
    assert await changed(server) == [server.busy, server.calm]


@pytest.mark.trio
async def test_all_versions_change_if_the_saved_ones_are_newer_than_the_space(server):
    backup = copy.deepcopy(server.mounts.server)
    server.create(server.busy, b"lost")
    await server.open()
    server.before = await server.of(server.before)
    await server.save()
    server.lose_journal()
    server.mounts.server = backup
    await server.open()
    assert await changed(server) == [server.busy, server.calm]


@pytest.mark.trio
async def test_a_gap_in_the_oplog_changes_the_versions_of_folders_whose_rows_are_not_loaded(server):
    file = server.create(server.busy, b"file")
    await server.open()
    server.before = await server.of(server.before)
    await server.vfs.writer.drop({server.busy, file}, {(1, b"busy"), (server.busy, b"file")})
    server.commit(Setattr(file, 1, mtime_ns=2))
    server.mounts.server.feed_from = server.mounts.server.seq
    await server.vfs.changes.until(server.mounts.server.seq)
    assert server.busy in await changed(server)


@pytest.mark.trio
async def test_on_a_full_disk_the_earlier_file_serves(server, monkeypatch):
    def refuse(*_):
        raise OSError(errno.ENOSPC, "No space left on device")

    monkeypatch.setattr(versionfile, "write_atomically", refuse)
    await server.vfs.mkdir(server.busy, b"new", 0o755, ROOT)
    await server.mounts.settle()
    await server.save()
    await server.open()
    assert await changed(server) == [server.busy]


@pytest.mark.trio
@pytest.mark.parametrize("was_closed", [False, True])
async def test_a_version_changes_if_a_power_cut_takes_a_change_that_an_app_has_listed(
    server, monkeypatch, was_closed
):
    if was_closed:
        await server.close()
        await server.open()
    assert await changed(server) == []
    await server.vfs.mkdir(server.busy, b"unsent", 0o755, ROOT)
    assert b"unsent" in await server.mounts.names(server.busy)
    server.lose_journal()
    monkeypatch.setattr(versionfile, "boot_id", lambda: "the next one")
    await server.open()
    assert b"unsent" not in await server.mounts.names(server.busy)
    assert server.busy in await changed(server)


@pytest.mark.trio
async def test_the_versions_of_a_closed_space_outlast_a_reboot(server, monkeypatch):
    await server.close()
    monkeypatch.setattr(versionfile, "boot_id", lambda: "the next one")
    await server.open()
    assert await changed(server) == []
