"""When chunks must leave the disks, and when an object may not take the place of replicas."""

import pytest

from cloudverge_metaserver.chunks.placement import ServerState
from cloudverge_metaserver.chunks.servers import ServerRow
from cloudverge_metaserver.upkeep.buckets.bucketplan import lacks_bytes, pressure_on
from cloudverge_protocol.ids import CHUNK_BYTES
from cloudverge_protocol.messages import ReplicaState

GB = 10**9


def server(number, free_gb, size_gb=100, **state):
    return ServerRow(
        ServerState(number, "host", 1, "", free_gb * GB, **state),
        str(number),
        "",
        size_gb * GB,
        0,
        0,
        False,
        0,
    )


def test_a_disk_that_is_three_quarters_full_gets_half_of_its_room_back():
    assert pressure_on([server(1, 20), server(2, 30), server(3, 0, silent=True)]) == ([1], 30 * GB)


def test_servers_on_one_disk_count_as_one():
    assert pressure_on([server(number, 10, disk="a") for number in (1, 2, 3)]) == ([], 0)
    assert pressure_on([server(number, 10, disk="a") for number in (1, 2)]) == ([1, 2], 30 * GB)


def test_a_small_disk_without_room_for_a_chunk_gives_one_up():
    assert pressure_on([server(1, 0.06, 0.1, full=True)]) == ([1], CHUNK_BYTES)


def copy(*unused, length=100):
    return ReplicaState(1, "SEALED", 2, length, unused=unused)


@pytest.mark.parametrize(
    ("replica", "is_needed"),
    [
        (copy(), True),
        (copy((10, 19), (50, 60)), True),
        (copy((10, 20), (50, 60)), False),
        (copy((0, 70)), False),
        (copy((10, 20), length=50), False),
        (copy(length=0), False),
    ],
)
def test_a_replica_stays_if_it_has_a_byte_that_the_object_has_left_out(replica, is_needed):
    assert lacks_bytes(copy((10, 20), (50, 60)), [copy((0, 100)), replica]) == is_needed
