"""The journal of a release reaches the recovery folder if the rules refuse the plan for it.

The release writes its journal in its own simulation, and prints the state of its fake servers. No cluster runs.
"""

import ast
import subprocess

import pytest

from cloudverge_protocol.codec import decode
from cloudverge_protocol.operations import Entry, LogEntry
from tests.fixtures.fakespace import assert_same
from tests.releases.installed import FIRST, WITH_HISTORY, install
from tests.simulation.test_conflicts import World
from tests.simulation.test_results import Desktop, copies_in, refuse_each_plan

pytestmark = pytest.mark.trio

WORK_OFFLINE = """
import pathlib, sys, trio
from cloudverge_protocol.codec import encode
from tests.simulation.test_refusals import ROOT, SetattrRequest, prepared

async def main():
    mount, p, q = await prepared(pathlib.Path(sys.argv[1]))
    vfs, server, disk = mount.vfs, mount.server, mount.disk
    core = getattr(vfs, "core", vfs)
    await core.writer.write()
    new = (await vfs.mkdir(p, b"new", 0o755, ROOT)).ino
    await mount.file(new, b"uploaded", b"uploaded bytes")
    await (getattr(core.content, "upload_all", None) or core.content.flush_all)()
    await mount.file(new, b"empty", b"")
    await mount.file(p, b"f", b"new")
    await mount.file(q, b"temporary", b"saved by rename")
    await vfs.rename(q, b"temporary", q, b"f", 0)
    await vfs.rename(p, b"g", new, b"moved", 0)
    await vfs.link(await mount.ino(q, b"g"), new, b"second")
    await vfs.symlink(new, b"symlink", b"../f", ROOT)
    await vfs.rmdir(p, b"e")
    await vfs.setattr(q, SetattrRequest(mode=0o700), ROOT)
    mount.stop()
    print((
        [encode(entry) for entry in server.oplog],
        {key: getattr(server, key) for key in ("high_water", "incarnation", "epoch", "next_id")},
        {key: getattr(disk, key) for key in ("spill", "next_chunk", "next_number", "next_position")},
        {chunk: bytes(data) for chunk, data in disk.chunks.items()},
    ))

trio.run(main)
"""
FILES = {
    b"p/f": b"new bytes",
    b"p/new/empty": b"",
    b"p/new/moved": b"more",
    b"p/new/second": b"more",
    b"p/new/symlink": b"../f",
    b"p/new/uploaded": b"uploaded bytes",
    b"q/f": b"saved by rename",
    b"q/g": b"more",
}


def left_by(release, folder):
    """A world whose laptop was killed with the unsent work of this release."""
    (folder / "release").mkdir()
    (folder / "laptop").mkdir()
    world, python = World(folder / "laptop"), install(release, folder / "release") / "python"
    printed = subprocess.check_output([python, "-c", WORK_OFFLINE, world.folder], cwd=folder / "release")
    oplog, server, disk, chunks = ast.literal_eval(printed.decode().splitlines()[-1])
    for entry in (decode(LogEntry, raw) for raw in oplog):
        world.server.commit(Entry(entry.incarnation, entry.number, entry.op), entry.session)
    vars(world.server).update(server)
    vars(world.disk).update(disk)
    world.disk.chunks.update({chunk: bytearray(data) for chunk, data in chunks.items()})
    return world


async def come_back(world):
    """Returns the tree of the servers before the laptop's return."""
    await Desktop(world).write(1, b"theirs", b"of the desktop")
    theirs = await Desktop(world).tree()
    await world.start()
    try:
        await world.store()
        await assert_same(world.vfs, world.server, world.disk)
    finally:
        world.vfs.abandon()
    return theirs


@pytest.mark.parametrize("release", WITH_HISTORY)
async def test_all_unsent_work_of_a_release_is_set_aside(release, tmp_path, monkeypatch):
    world = left_by(release, tmp_path)
    refuse_each_plan(monkeypatch)
    assert await come_back(world) == await Desktop(world).tree()
    (words,) = world.folder.glob("recovery/*.txt")
    copies = copies_in(words.with_suffix(""))
    assert {b"/".join(path): data for path, data in copies.items() if data is not None} == FILES
    listed = set(words.read_text().splitlines())
    assert {"deleted 'p/e'", "renamed 'p/g' to 'p/new/moved'", "set the mode 700 of 'q'"} <= listed


async def test_the_unsent_work_of_the_first_release_is_sent_without_a_plan(tmp_path, monkeypatch):
    """Its journal does not say which changes of others it has seen, so a start finds nothing to reconcile."""
    world, decide = left_by(FIRST, tmp_path), refuse_each_plan(monkeypatch)
    await come_back(world)
    tree = await Desktop(world).tree()
    files = {b"/".join(path): node.data for path, node in tree.items() if node.data is not None}
    assert files == FILES | {b"theirs": b"of the desktop"}
    assert not decide.called
