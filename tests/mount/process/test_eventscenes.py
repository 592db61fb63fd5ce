"""The system calls that repeat changes of other devices, and what the process sees during them."""

import itertools
import os
import stat

from msgspec.structs import replace

from cloudverge_client.otherdevices.foreignevents import Event, Kind, Place
from cloudverge_mount.process.eventcalls import inodes_in
from cloudverge_mount.process.eventscenes import scene
from cloudverge_protocol.inodes import Inode

SIMULATED = 1 << 62
FOLDER = Inode(10, stat.S_IFDIR | 0o755, 0, 0, 2, 0, 0, 0, 0, 0, parent=1)
OTHER = replace(FOLDER, ino=11)
FILE = replace(FOLDER, ino=12, mode=stat.S_IFREG | 0o644, nlink=1, size=5)
WAY = [(Place(1, b"folder"), FOLDER)]
WAY_TO = [(Place(1, b"other"), OTHER)]
A, B = Place(10, b"a"), Place(11, b"b")


def plan(event, way=WAY, way_to=(), *, is_alive=True):
    return scene(event, way, list(way_to), itertools.count(SIMULATED), is_alive=is_alive)


def test_a_created_name_does_not_exist_until_the_call():
    planned = plan(Event(Kind.CREATED, A, FILE))
    assert planned.call["path"] == ["folder", "a"]
    assert planned.names[A] is None
    assert planned.then[A] == FILE
    assert planned.names[Place(1, b"folder")] == FOLDER


def test_a_removed_file_is_the_real_one_unless_it_has_another_name():
    event = Event(Kind.REMOVED, A, FILE)
    assert plan(event, is_alive=False).names[A] == FILE
    assert plan(event).names[A].ino >= SIMULATED
    assert plan(event).then[A] is None


def test_a_folder_that_moves_to_another_one_is_simulated_until_it_has_arrived():
    moved = replace(FOLDER, ino=13)
    planned = plan(Event(Kind.MOVED, A, moved, B), way_to=WAY_TO)
    assert planned.call["to"] == ["other", "b"]
    assert planned.names[A].ino >= SIMULATED
    assert (planned.then[A], planned.then[B]) == (None, moved)


def test_a_file_that_replaces_another_one_comes_from_a_folder_that_only_the_process_sees():
    old = replace(FILE, ino=14)
    planned = plan(Event(Kind.REPLACED, A, FILE, target=old))
    assert planned.call["kind"] == Kind.MOVED
    assert planned.call["to"] == ["folder", "a"]
    assert (planned.names[A], planned.then[A]) == (old, FILE)


def test_a_program_is_not_opened_for_writing():
    program = replace(FILE, mode=stat.S_IFREG | 0o755)
    assert plan(Event(Kind.WRITTEN, A, FILE)).names[A] == FILE
    assert plan(Event(Kind.WRITTEN, A, program)).names[A].ino >= SIMULATED


def test_an_event_in_a_removed_folder_is_not_repeated():
    assert plan(Event(Kind.WRITTEN, A, FILE), way=None) is None


def test_watched_inodes_are_read_from_the_information_about_a_descriptor():
    text = (
        "pos:\t0\nflags:\t02000000\n"
        "inotify wd:2 ino:1f sdev:2b mask:fff ignored_mask:0 fhandle-bytes:c fhandle-type:81 f_handle:1f00\n"
        "inotify wd:1 ino:400 sdev:800001 mask:fff ignored_mask:0\n"
        "fanotify mnt_id:12 mflags:0 mask:3b ignored_mask:0\n"
    )
    assert list(inodes_in(text, os.makedev(0, 0x2B))) == [0x1F]
    assert list(inodes_in(text, os.makedev(8, 1))) == [0x400]
