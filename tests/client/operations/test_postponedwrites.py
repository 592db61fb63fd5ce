"""Watchers hear of a closed file when its upload has ended."""

import stat

from msgspec.structs import replace

from cloudverge_client.otherdevices import postponedwrites
from cloudverge_client.otherdevices.foreignevents import Event, Kind, Place
from cloudverge_client.otherdevices.postponedwrites import PostponedWrites
from cloudverge_protocol.inodes import Inode, Upload

FILE = Inode(10, stat.S_IFREG | 0o644, 0, 0, 1, 9, 0, 0, 0, 0, parent=1)
ARRIVING = replace(FILE, upload=Upload(7, 9, False, "laptop").pack())
LOG = replace(FILE, upload=Upload(7, 9, True, "laptop").pack())
A, B = Place(1, b"a"), Place(1, b"b")


def written(inode, place=A):
    return Event(Kind.WRITTEN, place, inode)


def postponing(inode):
    postponed, created = PostponedWrites(), Event(Kind.CREATED, A, inode)
    assert postponed.sift([created, written(inode)], {}) == [created]
    return postponed


def test_a_file_is_told_once_after_its_last_part():
    postponed = postponing(ARRIVING)
    postponed.note([FILE.ino, 11])
    assert postponed.take_due() == {FILE.ino}
    assert postponed.sift([written(ARRIVING)], {FILE.ino: ARRIVING}) == []
    assert postponed.sift([], {FILE.ino: ARRIVING}) == []
    assert postponed.sift([], {FILE.ino: FILE}) == [written(FILE)]
    postponed.note([FILE.ino])
    assert not postponed.is_due


def test_a_last_part_that_is_an_event_of_its_own_is_not_told_twice():
    assert postponing(ARRIVING).sift([written(FILE)], {FILE.ino: FILE}) == [written(FILE)]


def test_a_moved_file_is_told_at_its_new_name():
    moved = Event(Kind.MOVED, A, FILE, B)
    assert postponing(ARRIVING).sift([moved], {FILE.ino: FILE}) == [moved, written(FILE, B)]


def test_a_deleted_file_is_forgotten():
    postponed = postponing(ARRIVING)
    assert postponed.sift([], {FILE.ino: None}) == []
    postponed.note([FILE.ino])
    assert not postponed.is_due


def test_a_busy_log_is_told_of_each_further_append_but_not_of_its_parts():
    postponed, longer = postponing(LOG), replace(LOG, size=20)
    assert postponed.sift([written(replace(LOG, mtime_ns=1))], {}) == []
    assert postponed.sift([written(longer)], {}) == [written(longer)]


def test_files_beyond_the_limit_are_told_at_once(monkeypatch):
    monkeypatch.setattr(postponedwrites, "POSTPONED_MAX", 1)
    other = written(replace(ARRIVING, ino=11), B)
    assert postponing(ARRIVING).sift([other], {}) == [other]
