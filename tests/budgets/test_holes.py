"""The work for a hole does not grow with the holes before it."""

import cProfile
import stat

from cloudverge_metaserver.commit.workingset import BatchSet
from cloudverge_protocol import rules
from cloudverge_protocol.ids import REGION_BYTES
from cloudverge_protocol.inodes import Extent, Inode
from cloudverge_protocol.operations import PunchHole

FILE, HOLES, PAGE = 1000, 3200, 4096
CALLS_A_HOLE = 140


def test_a_hole_takes_few_calls_however_many_the_file_has():
    rows = BatchSet()
    rows.load_inode(Inode(FILE, stat.S_IFREG | 0o644, 0, 0, 1, REGION_BYTES, 0, 0, 0, 0))
    rows.load_region(FILE, 0, (Extent(0, REGION_BYTES, 1, 0),), 0)
    for first in (0, HOLES):
        with cProfile.Profile() as profile:
            for number in range(first, first + HOLES):
                rows.mark(number + 1, 1)
                rules.apply(PunchHole(FILE, 2 * PAGE * number, PAGE, 0), rows)
        calls = sum(each.callcount for each in profile.getstats()) / HOLES
        print(f"calls for each hole after {first}: {calls:.0f} of {CALLS_A_HOLE}")
        assert calls <= CALLS_A_HOLE
    assert rows.inode(FILE).hole_bytes == 2 * HOLES * PAGE
