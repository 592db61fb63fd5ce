"""Reconciling compares results: work returns at its own path with its attributes, and copies are for conflicts."""

import fcntl
import os
import re
from contextlib import suppress

import pytest

from cloudverge_client.operations.filesystem import Lock, SetattrRequest
from cloudverge_protocol.errors import ChunkFault, Code, Refused, Unavailable
from cloudverge_protocol.ids import RESTORE_JUMP
from cloudverge_protocol.operations import Setxattr, Truncate, preserved_by
from tests.client.operations.test_conflicts import COPY, NOW, by_another, come_back, contents, killed, write
from tests.simulation.test_results import Desktop, Laptop, save

pytestmark = pytest.mark.trio

ACL = b"system.posix_acl_access"


async def leave(mounts) -> None:
    await mounts.settle()
    await mounts.vfs.writer.write()


@killed
@pytest.mark.parametrize("name", [b"caf\xe9", b"\xe9" * 255, "€".encode() * 85, b"a\nb"], ids=range(4))
async def test_a_conflict_on_any_name_gets_a_copy_and_is_listed(mounts, root, killed, name) -> None:
    await mounts.start()
    text = await mounts.file(1, name, b"old")
    await leave(mounts)
    await write(mounts, text.ino, b"new", 0, root)
    by_another(mounts, Truncate(text.ino, 1, NOW))
    await come_back(mounts, killed)
    assert sorted((await contents(mounts)).values()) == [b"new", b"o"]
    (copy,) = set((await mounts.names(1))[2:]) - {name}
    assert copy.startswith(name[:180])
    (listed,) = mounts.vfs.changes.conflicts.read()
    assert (os.fsencode(listed.path), os.fsencode(listed.yours)) == (b"/" + name, b"/" + copy)


@killed
async def test_a_conflict_copy_has_the_owner_the_mode_and_all_extended_attributes(
    mounts, root, killed
) -> None:
    vfs = await mounts.start()
    text = await mounts.file(1, b"text", b"old")
    await vfs.setattr(text.ino, SetattrRequest(mode=0o660, uid=12, gid=34), root)
    vfs.ledger.accept(Setxattr(text.ino, ACL, b"a list", 0, NOW))
    await leave(mounts)
    await write(mounts, text.ino, b"new", 0, root)
    await vfs.setxattr(text.ino, b"user.tag", b"red", 0)
    by_another(mounts, Truncate(text.ino, 1, NOW))
    if killed:
        await mounts.again()
    else:
        mounts.rights.reopen()
    await mounts.settle()
    await mounts.settle()
    rows = mounts.server.rows
    (copy,) = (rows.inode(entry.ino) for entry in rows.listing(1) if entry.name != b"text")
    assert (copy.mode, copy.uid, copy.gid) == (0o100660, 12, 34)
    assert rows.xattrs(copy.ino) == {ACL: b"a list", b"user.tag": b"red"}


async def devices(mounts, files: dict[bytes, bytes]):
    """A laptop that has seen these files and leaves, a desktop, and the inodes by path."""
    desktop, inos = Desktop(mounts), {b"": 1}
    for path, data in files.items():
        *folders, name = path.split(b"/")
        folder = 1
        for each in folders:
            if not desktop.at(folder, each):
                await desktop.make(folder, each, 0o40750)
            folder = desktop.at(folder, each)
        await desktop.write(folder, name, data)
    await mounts.start()
    inos |= {b"/".join(path): node.id for path, node in (await Laptop(mounts).tree()).items()}
    await leave(mounts)
    return Laptop(mounts), desktop, inos


async def result(mounts, killed: bool = False) -> dict[bytes, bytes]:
    """All committed files after the return of the laptop."""
    await come_back(mounts, killed)
    tree = await Desktop(mounts).tree()
    return {
        COPY.sub(b"*", b"/".join(path)): node.data for path, node in tree.items() if node.data is not None
    }


@killed
@pytest.mark.parametrize("is_left", [False, True])
async def test_a_temporary_name_of_both_devices_leaves_no_trace_of_the_laptop(
    mounts, killed, is_left
) -> None:
    laptop, desktop, _ = await devices(mounts, {})
    await save(laptop, "lock", 1, b"", b"mine")
    await save(desktop, "write" if is_left else "lock", 1, b"x.lock", b"theirs")
    assert await result(mounts, killed) == ({b"x.lock": b"theirs"} if is_left else {})
    assert not mounts.vfs.status()["conflicts"]


@killed
@pytest.mark.parametrize("mine", ["write", "replace", "editor"])
@pytest.mark.parametrize("theirs", ["write", "replace"])
async def test_equal_contents_are_no_conflict(mounts, killed, mine, theirs) -> None:
    laptop, desktop, _ = await devices(mounts, {b"same": b"old"})
    await save(laptop, mine, 1, b"same", b"equal")
    await laptop.mark((await laptop.vfs.lookup(1, b"same")).ino, 0o700, b"red")
    await save(desktop, theirs, 1, b"same", b"equal")
    assert await result(mounts, killed) == {b"same": b"equal"}
    assert (await desktop.tree())[b"same",].attributes == (0o100700, 0o700, (b"user.tag", b"red"))


@killed
async def test_deleting_another_hard_link_is_no_conflict(mounts, killed) -> None:
    laptop, desktop, inos = await devices(mounts, {b"text": b"old"})
    await laptop.link(inos[b"text"], 1, b"backup")
    await leave(mounts)
    await laptop.write(1, b"text", b"mine")
    await desktop.unlink(1, b"backup")
    assert await result(mounts, killed) == {b"text": b"mine"}


@killed
@pytest.mark.parametrize("has_oplog", [True, False])
async def test_work_in_a_deleted_folder_returns_at_its_own_path(mounts, killed, has_oplog) -> None:
    old = dict.fromkeys((b"book/one/text", b"book/two/deep/text", b"book/keep", b"book/junk"), b"old")
    laptop, desktop, inos = await devices(mounts, old)
    await laptop.write(inos[b"book/one"], b"text", b" more", appends=True)
    await laptop.mark(inos[b"book/one"], 0o711, b"red")
    await laptop.rename(inos[b"book"], b"keep", 1, b"rescued", 0)
    await laptop.rename(inos[b"book"], b"two", 1, b"two", 0)
    for path in sorted(inos, reverse=True)[:-1]:
        folder, _, name = path.rpartition(b"/")
        await (desktop.unlink if path in old else desktop.rmdir)(inos[folder], name)
    mounts.server.feed_from = 0 if has_oplog else mounts.server.seq
    found = await result(mounts, killed)
    assert found == {b"book/one/text": b"old more", b"rescued": b"old", b"two/deep/text": b"old"}
    tree = await desktop.tree()
    assert tree[b"book",].attributes == (0o40750, 0)
    assert tree[b"book", b"one"].attributes == (0o40711, 0o711, (b"user.tag", b"red"))


@killed
@pytest.mark.parametrize("log", [b"-wal", b"-journal"])
@pytest.mark.parametrize("is_log_mine", [True, False])
async def test_a_database_and_its_log_stay_together(mounts, killed, log, is_log_mine) -> None:
    old, new = b"o" * 512, b"n" * 512
    laptop, desktop, _ = await devices(mounts, {b"a.db": old})
    await (laptop if is_log_mine else desktop).write(1, b"a.db" + log, b"log")
    await (desktop if is_log_mine else laptop).write(1, b"a.db", new)
    logged, other = (b"a*.db", b"a.db") if is_log_mine else (b"a.db", b"a*.db")
    assert await result(mounts, killed) == {logged: old, logged + log: b"log", other: new}


async def test_a_database_that_was_only_read_gets_no_copy(mounts) -> None:
    laptop, desktop, _ = await devices(mounts, {b"db": b"old"})
    await mounts.file(1, b"db-wal")
    await laptop.write(1, b"db-shm", b"index")
    await desktop.write(1, b"db", b"new")
    assert await result(mounts) == {b"db": b"new"}


async def test_texts_that_are_named_like_a_database_and_its_journal_are_separate(mounts) -> None:
    laptop, desktop, _ = await devices(mounts, {b"travel": b"old", b"travel-journal": b"old"})
    await laptop.write(1, b"travel", b"mine")
    await desktop.write(1, b"travel-journal", b"theirs")
    assert await result(mounts) == {b"travel": b"mine", b"travel-journal": b"theirs"}


@pytest.mark.parametrize("has_written", [False, True])
async def test_a_program_whose_lock_was_taken_over_cannot_change_the_other_version(
    mounts, root, has_written
) -> None:
    _, desktop, inos = await devices(mounts, {b"data": b"old"})
    vfs, ino, lock = mounts.vfs, inos[b"data"], Lock(1, 0, 9, fcntl.F_WRLCK, 1)
    fh = (await vfs.open(ino, os.O_RDWR, root)).fh
    await vfs.setlk(ino, fh, lock, False)
    if has_written:
        await vfs.write(fh, 0, b"mine")
    await desktop.write(1, b"data", b"theirs")
    mounts.rights.reopen()
    await vfs.changes.until(mounts.server.seq)
    for call, *arguments in (
        (vfs.write, fh, 0, b"late"),
        (vfs.setattr, ino, SetattrRequest(size=0, fh=fh), root),
        (vfs.fallocate, fh, 0, 0, 100),
        (vfs.copy_file_range, fh, 0, fh, 3, 1),
        (vfs.setlk, ino, fh, lock, False),
    ):
        with pytest.raises(Refused, match="taken over"):
            await call(*arguments)
    await vfs.setlk(ino, (await vfs.open(ino, os.O_RDWR, root)).fh, lock._replace(owner=2), False)
    assert await result(mounts) == {b"data": b"theirs"} | ({b"data*": b"mine"} if has_written else {})


async def test_a_program_keeps_a_lock_that_nobody_has_ignored(mounts, root) -> None:
    _, desktop, inos = await devices(mounts, {b"data": b"old"})
    vfs, ino = mounts.vfs, inos[b"data"]
    fh = (await vfs.open(ino, os.O_RDWR, root)).fh
    await vfs.setlk(ino, fh, Lock(1, 0, 9, fcntl.F_WRLCK, 1), False)
    await desktop.write(1, b"other", b"theirs")
    mounts.rights.reopen()
    await vfs.changes.until(mounts.server.seq)
    await vfs.write(fh, 0, b"mine")
    assert await result(mounts) == {b"data": b"mine", b"other": b"theirs"}


async def test_a_program_that_goes_on_with_a_copy_truncates_only_the_copy(mounts, root) -> None:
    _, desktop, inos = await devices(mounts, {b"data": b"old"})
    fh = (await mounts.vfs.open(inos[b"data"], os.O_RDWR, root)).fh
    await mounts.vfs.write(fh, 0, b"mine")
    await desktop.write(1, b"data", b"theirs")
    await come_back(mounts, False)
    await mounts.vfs.setattr(inos[b"data"], SetattrRequest(size=2, fh=fh), root)
    assert await result(mounts) == {b"data": b"theirs", b"data*": b"mi"}


@killed
@pytest.mark.parametrize("is_packed", [False, True])
async def test_a_branch_of_git_gets_a_valid_name_and_hides_no_other(mounts, killed, is_packed) -> None:
    laptop, desktop, inos = await devices(mounts, {b".git/refs/heads/main": b"old"})
    heads = inos[b".git/refs/heads"]
    await save(laptop, "replace", heads, b"main", b"mine")
    await save(desktop, "replace", heads, b"main", b"theirs")
    if is_packed:
        await desktop.write(inos[b".git"], b"packed-refs", b"theirs refs/heads/main\n")
        await desktop.unlink(heads, b"main")
    (path,) = (path for path, data in (await result(mounts, killed)).items() if data == b"mine")
    assert re.fullmatch(rb"\.git/refs/heads/main-conflict-[\w-]+", path)


async def test_a_copy_that_lacks_bytes_is_listed_so_and_does_not_get_the_name(mounts, monkeypatch) -> None:
    laptop, desktop, inos = await devices(mounts, {b"text": b"old"})
    await laptop.write(1, b"text", b" more", appends=True)
    await desktop.unlink(1, b"text")
    read = mounts.vfs.content.views

    async def views(ino, offset, length):
        if ino == inos[b"text"] and offset < 3:
            raise ChunkFault(Code.MOVED, "these bytes were removed")
        return await read(ino, offset, length)

    monkeypatch.setattr(mounts.vfs.content, "views", views)
    assert await result(mounts) == {b"text*": bytes(3) + b" more"}
    (line,) = mounts.vfs.status()["conflicts"]
    assert "3 of its bytes could not be read" in line


@killed
async def test_the_history_keeps_attributes_of_others_that_reconciling_replaces(mounts, killed) -> None:
    laptop, desktop, inos = await devices(mounts, {b"marked": b"old", b"deleted": b"old"})
    await laptop.mark(inos[b"marked"], 0o700, b"mine")
    await laptop.unlink(1, b"deleted")
    for name in (b"marked", b"deleted"):
        await desktop.mark(inos[name], 0o600, b"theirs")
    seen = len(mounts.server.oplog)
    assert await result(mounts, killed) == {b"marked": b"old"}
    first = {entry.op.ino: entry.op for entry in reversed(mounts.server.oplog[seen:])}
    assert {preserved_by(op) for op in first.values()} == {inos[b"marked"], inos[b"deleted"]}


@pytest.mark.parametrize("requests", range(10))
async def test_own_files_stay_readable_if_the_network_fails_during_reconciling(mounts, requests) -> None:
    laptop, desktop, inos = await devices(mounts, {b"both": b"old", b"own": b"old"})
    for name in (b"both", b"own"):
        await laptop.write(1, name, b" mine", appends=True)
    await desktop.write(1, b"both", b"theirs")
    mounts.rights.reopen()
    mounts.meta.faults = [None] * requests + ["before"] * 100
    with suppress(Unavailable):
        await mounts.vfs.changes.until(mounts.server.seq)
    assert (await mounts.vfs.lookup(1, b"own")).size == 8
    assert await mounts.vfs.content.read(inos[b"own"], 0, 8) == b"old mine"
    mounts.meta.faults = []
    assert await result(mounts) == {b"both": b"theirs", b"both*": b"old mine", b"own": b"old mine"}


@killed
async def test_work_on_files_that_a_restored_server_lacks_returns_at_its_path(
    mounts, killed, monkeypatch
) -> None:
    server, backup = mounts.server, mounts.server.rows.copy()
    laptop, _, inos = await devices(mounts, {b"book/text": b"old"})
    await laptop.write(inos[b"book"], b"text", b" more", appends=True)
    server.rows, server.seq = backup, server.seq + RESTORE_JUMP
    server.feed_from = server.seq
    monkeypatch.setattr(type(mounts.rights), "history", "restored")
    assert await result(mounts, killed) == {b"book/text": b"old more"}
