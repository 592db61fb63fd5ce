"""On pyfuse3, appends and the pages of a map are told apart, or refused."""

import mmap
import os

import pytest

from cloudverge_mount.kernel.pyfuse.mappedpages import MappedSizes
from cloudverge_protocol.errors import Unavailable
from cloudverge_protocol.inodes import Inode

FILE, PAGE = 2001, mmap.PAGESIZE
WRITE, BOTH = os.O_WRONLY | os.O_APPEND, os.O_RDWR | os.O_APPEND


def grown_elsewhere(size, *, is_open=True):
    """The file had this size. Then another device made it longer, and a program here read all of it."""
    sizes = MappedSizes()
    sizes.shown(Inode(FILE, 0o100644, 0, 0, 1, size, 0, 0, 0, 0))
    if is_open:
        sizes.opened(1, FILE)
    sizes.shown(Inode(FILE, 0o100644, 0, 0, 1, 10 * PAGE, 0, 0, 0, 0))
    sizes.cached(FILE, 0, 10 * PAGE)
    return sizes


@pytest.mark.parametrize(("flags", "size"), [(WRITE, 100), (WRITE, PAGE), (BOTH, 100)])
def test_an_append_that_a_reader_has_overtaken_overwrites_nothing(flags, size):
    sizes = grown_elsewhere(size)
    assert sizes.is_append(FILE, flags, size, 2 * PAGE - size)


def test_a_page_of_a_map_stays_in_its_place():
    assert not grown_elsewhere(PAGE).is_append(FILE, BOTH, 2 * PAGE, PAGE)
    assert not grown_elsewhere(PAGE, is_open=False).is_append(FILE, BOTH, PAGE, PAGE)


def test_a_write_that_can_be_both_is_refused():
    with pytest.raises(Unavailable, match="cannot tell an append from a map"):
        grown_elsewhere(PAGE).is_append(FILE, BOTH, PAGE, PAGE)


def test_the_end_of_an_append_in_a_file_that_is_longer_elsewhere_can_be_the_start_of_the_next():
    sizes = grown_elsewhere(100)
    sizes.reaches(FILE, 3 * PAGE)
    with pytest.raises(Unavailable):
        sizes.is_append(FILE, BOTH, 3 * PAGE, PAGE)


def test_the_page_after_an_append_is_never_taken_for_its_rest():
    sizes = grown_elsewhere(100)
    assert sizes.is_append(FILE, BOTH, 100, PAGE - 100)
    sizes.reaches(FILE, PAGE)
    with pytest.raises(Unavailable):
        sizes.is_append(FILE, BOTH, PAGE, PAGE)


def test_an_append_overwrites_nothing_after_another_device_has_emptied_and_written_the_file():
    sizes = grown_elsewhere(100)
    for size in (0, 300):
        sizes.shown(Inode(FILE, 0o100644, 0, 0, 1, size, 0, 0, 0, 0))
    sizes.cached(FILE, 0, 300)
    sizes.announced(FILE)
    with pytest.raises(Unavailable):
        sizes.is_append(FILE, BOTH, 0, 10)


def test_the_doubt_ends_when_the_file_is_closed():
    sizes = grown_elsewhere(PAGE)
    del sizes.writers[1]
    sizes.opened(2, FILE)
    assert not sizes.is_append(FILE, BOTH, PAGE, PAGE)


def test_the_doubt_ends_when_the_pages_are_dropped():
    sizes = grown_elsewhere(0)
    assert sizes.is_in_doubt(FILE)
    with sizes.dropping(FILE):
        assert not sizes.is_append(FILE, BOTH, 0, PAGE)
    sizes.announced(FILE)
    assert sizes.is_append(FILE, BOTH, 0, PAGE)


def test_a_page_that_is_read_during_the_drop_keeps_the_doubt():
    sizes = grown_elsewhere(0)
    with sizes.dropping(FILE):
        sizes.cached(FILE, 0, PAGE)
    assert sizes.is_in_doubt(FILE)
