"""The changes of this device become part of the former state, and hide no change of another device."""

import stat

from msgspec.structs import replace

from cloudverge_client.otherdevices.foreignevents import Kind, Place, difference
from cloudverge_client.otherdevices.ownchanges import WRITTEN, OwnChanges, attributes_set_by
from cloudverge_protocol.inodes import Inode
from cloudverge_protocol.operations import Setattr

FILE = Inode(10, stat.S_IFREG | 0o644, 0, 0, 1, 9, 1, 1, 1, 1, parent=1)
LONGER = replace(FILE, size=20, mtime_ns=2, ctime_ns=2)
A, B = Place(1, b"a"), Place(1, b"b")


def test_a_name_that_this_device_has_changed_is_not_compared():
    own, names = OwnChanges(), {A: None, B: None}
    own.note_names([A])
    own.apply_to(names, {})
    assert names == {B: None}


def test_a_write_of_this_device_is_no_difference():
    own, names, inodes = OwnChanges(), {A: FILE}, {FILE.ino: FILE}
    own.note_inode(LONGER, WRITTEN)
    own.apply_to(names, inodes)
    assert names[A] == inodes[FILE.ino] == LONGER


def test_a_chmod_of_this_device_does_not_hide_a_write_of_another():
    own, inodes = OwnChanges(), {FILE.ino: FILE}
    now = replace(LONGER, mode=stat.S_IFREG | 0o600, ctime_ns=3)
    own.note_inode(now, attributes_set_by(Setattr(FILE.ino, 3, mode=0o600)))
    own.apply_to({}, inodes)
    assert (inodes[FILE.ino].mode, difference(inodes[FILE.ino], now)) == (now.mode, Kind.WRITTEN)
