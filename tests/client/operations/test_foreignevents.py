"""What watchers are told, from how names were before and are now."""

import stat

import pytest
import trio.testing
from msgspec.structs import replace

from cloudverge_client.otherdevices.foreignchanges import PAGE
from cloudverge_client.otherdevices.foreignevents import Event, Kind, Place, difference, events_between
from cloudverge_protocol.inodes import Inode
from cloudverge_protocol.touched import Touched
from tests.fixtures.openfiles import ROOT

FILE = Inode(10, stat.S_IFREG | 0o644, 0, 0, 1, 5, 0, 0, 0, 0, parent=1)
OTHER = replace(FILE, ino=11)
FOLDER = replace(FILE, ino=12, mode=stat.S_IFDIR | 0o755, size=0)
A, B, C = (Place(1, name) for name in (b"a", b"b", b"c"))


def test_what_did_not_change_is_not_told():
    assert events_between({A: FILE, B: None}, {A: FILE, B: None}) == []


def test_a_new_file_is_created_and_written():
    assert events_between({A: None}, {A: FILE}) == [
        Event(Kind.CREATED, A, FILE),
        Event(Kind.WRITTEN, A, FILE),
    ]


def test_an_empty_file_and_a_folder_are_only_created():
    empty = replace(FILE, size=0)
    assert events_between({A: None, B: None}, {A: empty, B: FOLDER}) == [
        Event(Kind.CREATED, A, empty),
        Event(Kind.CREATED, B, FOLDER),
    ]


def test_a_moved_file_is_not_told_as_removed_and_created():
    assert events_between({A: FILE, B: None}, {A: None, B: FILE}) == [Event(Kind.MOVED, A, FILE, B)]


def test_a_file_that_is_moved_and_written_is_told_as_both():
    was, now = replace(FILE, ctime_ns=1), replace(FILE, ctime_ns=2, size=6)
    events = events_between({A: was, B: None}, {A: None, B: now})
    assert events == [Event(Kind.MOVED, A, now, B), Event(Kind.WRITTEN, B, now)]


def test_a_move_names_the_file_that_it_replaced():
    assert events_between({A: FILE, B: OTHER}, {A: None, B: FILE}) == [Event(Kind.MOVED, A, FILE, B, OTHER)]


def test_a_file_that_replaces_another_one_from_an_unknown_place_is_told_once():
    assert events_between({A: OTHER}, {A: FILE}) == [Event(Kind.REPLACED, A, FILE, target=OTHER)]


def test_a_folder_in_the_place_of_a_file_is_a_removal_and_a_creation():
    kinds = [event.kind for event in events_between({A: FILE}, {A: FOLDER})]
    assert kinds == [Kind.REMOVED, Kind.CREATED]


def test_rotated_logs_are_moved_from_the_last_to_the_first():
    new = replace(FILE, ino=13, size=0)
    events = events_between({A: FILE, B: OTHER, C: None}, {A: new, B: FILE, C: OTHER})
    assert events == [
        Event(Kind.MOVED, B, OTHER, C),
        Event(Kind.MOVED, A, FILE, B),
        Event(Kind.CREATED, A, new),
    ]


def test_exchanged_files_are_both_moved_and_none_is_replaced():
    events = events_between({A: FILE, B: OTHER}, {A: OTHER, B: FILE})
    assert {(event.kind, event.place, event.to, event.target) for event in events} == {
        (Kind.MOVED, A, B, None),
        (Kind.MOVED, B, A, None),
    }


@pytest.mark.parametrize(
    ("changes", "kind"),
    [
        ({"size": 6}, Kind.WRITTEN),
        ({"mtime_ns": 1, "ctime_ns": 1}, Kind.WRITTEN),
        ({"mode": stat.S_IFREG | 0o600, "ctime_ns": 1}, Kind.CHANGED),
        ({"ctime_ns": 1}, Kind.CHANGED),
        ({"nlink": 2, "ctime_ns": 1}, None),
        ({}, None),
    ],
)
def test_an_inode_with_its_old_name_was_written_or_has_other_attributes(changes, kind):
    assert difference(FILE, replace(FILE, **changes)) == kind


def test_new_names_in_a_folder_are_no_change_of_the_folder():
    assert difference(FOLDER, replace(FOLDER, entries=1, mtime_ns=1, ctime_ns=1)) is None


@pytest.mark.trio
async def test_the_way_to_a_folder_is_found_among_many_others(mounts) -> None:
    """Names that were deleted just now make a page of the listing shorter, but do not end it."""
    vfs = await mounts.start()
    made = [(await vfs.mkdir(1, b"%d" % number, 0o755, ROOT)).ino for number in range(PAGE + 10)]
    await vfs.writer.write()
    await vfs.mkdir(made[0], b"later", 0o755, ROOT)
    await vfs.writer.write()  # the names are not in memory any more
    await vfs.rmdir(1, b"1")
    way = await vfs.foreign_changes().way_to(made[-1])
    assert way is not None
    assert [place.name for place, _ in way] == [b"%d" % (PAGE + 9)]


@pytest.mark.trio
async def test_a_change_is_not_compared_before_its_rows_have_arrived(mounts):
    vfs = await mounts.start()
    await vfs.mkdir(1, b"other", 0o755, ROOT)
    changes, told = vfs.foreign_changes(), []
    changes.note(Touched({1}, {A}))
    changes.taken_in()
    changes.note(Touched({1}, {B}))

    async def compare():
        told.extend(await changes.events({1}, is_all=True))

    async with trio.open_nursery() as nursery:
        nursery.start_soon(compare)
        await trio.testing.wait_all_tasks_blocked()
        await vfs.mkdir(*B, 0o755, ROOT)
        changes.taken_in()
    told.extend(await changes.events({1}, is_all=True))
    assert [(event.kind, event.place) for event in told] == [(Kind.CREATED, B)]


@pytest.mark.trio
async def test_a_change_during_the_search_for_watchers_waits_for_the_next_search(mounts):
    vfs = await mounts.start()
    await vfs.mkdir(1, b"other", 0o755, ROOT)
    changes = vfs.foreign_changes()
    for place in (A, B):
        changes.looking()
        changes.note(Touched({1}, {place}))
        await vfs.mkdir(*place, 0o755, ROOT)
        changes.taken_in()
    assert await changes.events(set(), is_all=True) == []
    changes.looking()
    assert [event.place for event in await changes.events({1}, is_all=True)] == [B]
