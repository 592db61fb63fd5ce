"""The network of the benchmark counts a batch of segments as the packets that a cable would carry."""

import pytest

from bench.packetline import VIRTIO_HEADER, wire_bytes


@pytest.mark.parametrize(
    ("segment", "payload", "expected"),
    [(0, 0, 52), (0, 1448, 1500), (1448, 1449, 1553), (1448, 14480, 15000)],
)
def test_each_segment_of_a_batch_pays_for_its_headers(segment, payload, expected):
    assert wire_bytes(VIRTIO_HEADER.pack(segment) + bytes(52 + payload)) == expected
