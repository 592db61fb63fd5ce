"""Random system calls on a mount, with a kill of the mount or a failing server at any step.

The ``Vfs`` is real, with its journal, local database and recovery. The network and the file contents are fakes. The
model applies the operations of the journal to a ``MemorySet``. A kill may also cut the journal at any record of the
last step. The test checks that

- completed calls and closed bytes survive a kill, and the mount shows the same files as the model;
- the metaserver commits each operation once, and operations with a common row in their original order (I1);
- a rename or link is committed only when the file has at least the bytes that it had at that time (I9);
- in the end, when all operations are committed, the server and the mount have the same files.
"""

import tempfile
from pathlib import Path

import pytest
import trio
from hypothesis import event, given, settings
from hypothesis import strategies as st
from msgspec.structs import replace

from cloudverge_client.journal import outbox
from cloudverge_client.journal import segments as journal
from cloudverge_client.metadata import cache as rows
from cloudverge_protocol.errors import CloudVergeError
from tests.fixtures.fakespace import contents_of
from tests.simulation.crashsteps import World

MEMORY = "/dev/shm" if Path("/dev/shm").is_dir() else None
KINDS = (
    "mkdir", "mkdir", "rmdir", "swap folders", "create", "create", "symlink", "unlink", "ship", "ship", "replica",
    "new chunk", "sync", "reopen", "rename", "rename", "rename", "fsync", "link", "setattr", "xattr", "upload",
    "upload", "write", "write", "write", "truncate", "close", "close", "release", "kill", "kill",
    "allocate", "allocate", "copy", "copy", "nameless", "away",
)  # fmt: skip

small = st.integers(0, 17)
steps = st.lists(st.tuples(st.sampled_from(KINDS), small, small, small), max_size=60)
BEGINNING = [("mkdir", 1, 0, 0), ("create", 1, 0, 0), ("write", 0, 0, 4), ("create", 0, 1, 0)]


async def run_program(program) -> None:
    with tempfile.TemporaryDirectory(dir=MEMORY) as folder:
        world = World(Path(folder))
        await world.start([])
        began = 0
        for kind, a, b, c in BEGINNING + program:
            if kind == "kill":
                faults = [None] * (b % 6) + ["before"] if b % 3 == 0 else []
                await world.kill(a % 4, c % 5 == 0, faults, began)
                began = world.journal.end
                continue
            began = world.journal.end
            world.remember_floors()
            try:
                await world.step(kind, a, b, c)
            except CloudVergeError as error:
                event(f"{kind}: {error.code.name}")
            # a kill may undo a step, but not if the server has already received it
            if kind in ("ship", "sync", "reopen", "fsync"):
                began = world.journal.end
        await world.check_view()
        for fh in list(world.handles.values()):
            await world.vfs.release(fh)
        world.handles.clear()
        await world.step("sync", 0, 0, 0)
        assert not len(world.vfs.ledger.holding)
        await world.check_view()
        assert not world.server.refused, "the server refused an operation although there is no other device"
        await world.kill(0, True, [], world.journal.end)
        await world.step("sync", 0, 0, 0)
        await world.vfs.shipper.ship_once()
        same_on_server(world)
        world.journal.close()
        world.vfs.ledger.rows.replica.close()


def same_on_server(world: World) -> None:
    model, rows = world.model(), world.server.rows
    assert rows.dentries == model.dentries
    named = {entry.ino for entry in model.dentries.values()} | {1}
    assert set(rows.inodes) == named
    for ino in named:
        assert world.sharpened(replace(rows.inodes[ino], version=0), model.inodes[ino]) == model.inodes[ino]
        assert rows.file_extents(ino) == model.file_extents(ino)
    assert {ino: held for ino, held in rows.attributes.items() if ino in named} == {
        ino: held for ino, held in model.attributes.items() if ino in named
    }
    for ino, content in world.floor.items():
        if ino in rows.inodes and rows.inodes[ino].is_file:
            assert contents_of(world.server, world.disk, ino) == content


@given(steps)
@settings(deadline=None)
def test_nothing_is_lost_reordered_or_done_twice(program) -> None:
    trio.run(run_program, program)


@pytest.fixture(scope="module")
def small_limits():
    """Make caches, queue and journal segments so small that all entries are evicted, read again and trimmed."""
    with pytest.MonkeyPatch.context() as patch:
        for module, name, value in (
            (rows, "NODES_MAX", 3),
            (rows, "NAMES_MAX", 3),
            (rows, "REGIONS_MAX", 8),
            (rows, "XATTRS_MAX", 1),
        ):
            patch.setattr(module, name, value)
        patch.setattr(journal, "SEGMENT_BYTES", 600)
        patch.setattr(outbox, "ITEMS_MAX", 4)
        yield


@given(steps)
@settings(deadline=None)
def test_nothing_is_lost_reordered_or_done_twice_with_tiny_caches(small_limits, program) -> None:
    trio.run(run_program, program)


@pytest.mark.soak
@pytest.mark.timeout(3000)
@given(steps)
@settings(deadline=None, max_examples=5000)
def test_nothing_is_lost_reordered_or_done_twice_for_long(program) -> None:
    trio.run(run_program, program)


@pytest.mark.parametrize("cut", [("allocate", 1, 0, 0), ("truncate", 0, 0, 1)], ids=["hole", "truncation"])
@pytest.mark.parametrize("before", [[], [("sync", 0, 0, 0), ("write", 0, 0, 0)]], ids=["new", "stored"])
def test_an_offline_cut_behind_a_waiting_rename_takes_no_bytes_that_are_written_later(
    before, cut, monkeypatch
):
    monkeypatch.setitem(globals(), "event", print)  # which needs Hypothesis
    stored = [("unlink", 0, 0, 1), ("write", 0, 4, 0), *before]
    later = [("rename", 0, 0, 0), ("away", 1, 0, 0), cut, ("write", 0, 3, 0), ("close", 0, 0, 0)]
    trio.run(run_program, stored + later)
