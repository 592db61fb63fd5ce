"""What the commands for storage servers say."""

import re

import pytest

from cloudverge_embedded.nodes import Repairs, Wait, choose, choose_removable, in_words
from cloudverge_embedded.nodes import _Cluster as RunningNodes
from cloudverge_embedded.nodes import _Server as Server
from cloudverge_protocol.errors import Refused

NODES = [Server(4, "192.0.2.9", 7430, "up", 10), Server(5, "192.0.2.9", 7432, "up", 0)]


def test_a_storage_node_is_chosen_by_its_number_or_its_address():
    assert choose(NODES, "5") is choose(NODES, "192.0.2.9:7432") is NODES[1]
    with pytest.raises(Refused, match="several storage nodes match"):
        choose(NODES, "192.0.2.9")
    with pytest.raises(Refused, match="no storage node matches 6"):
        choose(NODES, "6")


@pytest.mark.parametrize(("state", "step"), [("up", "cv drain 2"), ("draining", "cv remove-node 2 --dead")])
def test_removing_an_initial_server_is_refused_with_the_next_step(state, step):
    servers = [Server(2, "127.0.0.1", 7432, state, 0, name="chunkserver-2"), *NODES]
    with pytest.raises(Refused, match=f"cannot be removed, because cv up always starts it.*{step}"):
        choose_removable(NODES, servers, "chunkserver-2")
    assert choose_removable(NODES, servers, "5") is NODES[1]


def due(unavailable, chunks, missing_bytes, bytes_per_s):
    return Repairs(
        unavailable, chunks, missing_bytes, bytes_per_s, waits=[Wait("due", chunks, missing_bytes)]
    )


@pytest.mark.parametrize(
    ("found", "said"),
    [
        (Repairs(0, 0, 0, 0.0), "all chunks have all their copies"),
        (
            due(0, 9, 6 * 10**9, 50e6),
            "9 chunks have too few copies; 5.6 GiB .*\n9 of them .*: 48 MiB/s .* about 2 minutes left",
        ),
        (
            due(2, 9, 6 * 10**9, 0.0),
            "2 of them have no good copy on a running server.*\n.*: waiting to be copied",
        ),
        (
            due(0, 1, 23 * 10**6, 2**20),
            "1 chunk has too few copies; .*\n.*: 1 MiB/s .*: less than a minute left$",
        ),
        (due(0, 2, 70 * 10**6, 2**20), "about a minute left$"),
        (
            Repairs(0, 2, 10**8, 1e6, waits=[Wait("server_away", 2, 10**8, ["storage node 3"], 250)]),
            "copied\n2 of them .* return of storage node 3, and begins in about 4 minutes.* now$",
        ),
        (
            Repairs(0, 2, 10**8, 1e6, waits=[Wait("no_target", 2, 10**8)]),
            "copied\n2 of them .* no other storage server runs and has space: .* cv add-node$",
        ),
    ],
)
def test_missing_copies_are_told_with_the_time_that_is_left(found, said):
    assert re.search(said, in_words(found))


def test_an_own_storage_server_can_be_removed_once_it_is_replaced(monkeypatch):
    own = [Server(1, "127.0.0.1", 7430, "silent", 10, name="chunkserver-1")]
    cluster = RunningNodes.__new__(RunningNodes)
    monkeypatch.setattr(cluster, "servers", lambda: [*own, *NODES])
    monkeypatch.setattr(cluster, "disks", dict)
    assert cluster.nodes() == NODES
    own.append(Server(6, "127.0.0.1", 7430, "up", 0, name="chunkserver-1"))
    assert cluster.nodes() == [*own, *NODES]
