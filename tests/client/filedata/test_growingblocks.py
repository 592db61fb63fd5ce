"""The last block of a growing chunk stays in memory for reads until it is full."""

import os
import random

from cloudverge_client.filedata.download.growingblocks import CHUNKS_MAX, GrowingBlocks
from cloudverge_protocol.ids import BLOCK_BYTES


def add(growing, chunk, at, *buffers):
    """Add the buffers, and return (start, bytes) of the blocks that became full."""
    full = growing.add(chunk, at, buffers)
    if full is None:
        return None
    assert full.length == sum(map(len, full.buffers))
    return full.start, b"".join(full.buffers)


def test_every_byte_is_in_a_full_block_or_in_the_last_one():
    growing, rng = GrowingBlocks(), random.Random(1)
    data, at, full = os.urandom(40 * BLOCK_BYTES), 0, b""
    while at < len(data):
        end = min(len(data), at + rng.choice([1, 100, 4096, BLOCK_BYTES, 200_000]))
        middle = rng.randint(at, end)
        if given := add(growing, 7, at, data[at:middle], data[middle:end]):
            assert given[0] == len(full)
            assert len(given[1]) % BLOCK_BYTES == 0
            full += given[1]
        last = growing.get(7, end - 1)
        assert full + (bytes(last.data) if last else b"") == data[:end]
        at = end


def test_each_changed_last_block_is_returned_once_for_saving():
    growing = GrowingBlocks()
    add(growing, 1, 0, b"one")
    add(growing, 2, 0, b"two")
    add(growing, 1, 3, b" more")
    assert {(s.chunk, s.start, bytes(s.buffers[0])) for s in growing.unsaved()} == {
        (1, 0, b"one more"),
        (2, 0, b"two"),
    }
    assert growing.unsaved() == []
    add(growing, 2, 3, b"!")
    assert [bytes(s.buffers[0]) for s in growing.unsaved()] == [b"two!"]


def test_the_number_of_chunks_is_limited_and_blocks_without_a_start_are_parts():
    growing = GrowingBlocks()
    for chunk in range(CHUNKS_MAX + 1):
        add(growing, chunk, 0, b"start")
    assert growing.get(0, 0) is None
    assert growing.get(1, 0) is not None
    assert add(growing, 0, 5, bytes(BLOCK_BYTES)) == (5, bytes(BLOCK_BYTES - 5))
    assert growing.get(0, BLOCK_BYTES) is not None
    assert len(growing.unsaved()) == CHUNKS_MAX
