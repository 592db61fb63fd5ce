"""The journal of a release reaches the recovery folder if the rules refuse the plan for it.

Each release has written that journal in its own simulation. No cluster runs.
"""

import pytest

from tests.fixtures.fakespace import assert_same
from tests.releases import simulatedjournal
from tests.releases.archive import since, unpack
from tests.simulation.test_results import Desktop, copies_in, refuse_each_plan

pytestmark = pytest.mark.trio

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
    unpack(release, folder)
    return simulatedjournal.read(folder / "simulation")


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


@pytest.mark.parametrize("release", since("b9b78ce"))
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
    world, decide = left_by("0ffb782", tmp_path), refuse_each_plan(monkeypatch)
    await come_back(world)
    tree = await Desktop(world).tree()
    files = {b"/".join(path): node.data for path, node in tree.items() if node.data is not None}
    assert files == FILES | {b"theirs": b"of the desktop"}
    assert not decide.called
