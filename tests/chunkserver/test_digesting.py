"""Copies of one chunk never differ, however they were cut and cleaned. Other bytes are noticed where both have them."""

import random
from array import array

from hypothesis import given, settings
from hypothesis import strategies as st

from cloudverge_chunkserver.chunks import SealedChunk
from cloudverge_offsite.comparing import digest_like, proves
from cloudverge_protocol.checksum import piece_crcs
from cloudverge_protocol.digests import differ
from cloudverge_protocol.ids import BLOCK_BYTES, PAGE_BYTES
from cloudverge_protocol.messages import Digest
from cloudverge_protocol.ranges import merged, without
from cloudverge_protocol.sidecar import Header, Table, merged_ranges

DATA = random.Random(1).randbytes(4 * BLOCK_BYTES)
lengths = st.integers(1, len(DATA)) | st.sampled_from([BLOCK_BYTES, 2 * BLOCK_BYTES])
pages = st.lists(st.tuples(st.integers(0, 64), st.integers(0, 20)), max_size=4).map(
    lambda found: merged((start * PAGE_BYTES, (start + count) * PAGE_BYTES) for start, count in found)
)


def digest(data, unused, expected, damage=None):
    """That of a replica with these bytes."""
    unused, stored = (
        [(start, min(end, len(data))) for start, end in unused if start < len(data)],
        bytearray(data),
    )
    for start, end in unused:
        stored[start:end] = bytes(end - start)
    table = Table(Header(1, 1, 1, 0), len(data), array("I", piece_crcs(stored, 0)), merged_ranges(unused))
    if damage is not None:
        stored[damage] ^= 1
    return digest_like(expected, 1, SealedChunk(table).view(), lambda span: stored[span.start : sum(span)])


@settings(deadline=None)
@given(lengths, pages, lengths, pages, st.integers(0, len(DATA)))
def test_copies_of_the_same_bytes_never_differ_not_even_if_one_is_damaged(
    length, unused, other_length, other_unused, at
):
    expected = digest(DATA[:length], unused, Digest(1, length, ()))
    assert not differ(expected, digest(DATA[:other_length], other_unused, expected, at % other_length))
    assert not differ(expected, digest(DATA[:other_length], other_unused, Digest(1, length, ())))


@settings(deadline=None)
@given(lengths, pages, st.integers(0, len(DATA)), st.integers(0, len(DATA)))
def test_one_other_byte_in_use_is_noticed_in_a_copy_that_is_longer_and_was_not_cleaned(
    length, unused, more, at
):
    expected, other = digest(DATA[:length], unused, Digest(1, length, ())), bytearray(DATA[: length + more])
    in_use, at = without([(0, length)], unused), at % length
    assert proves(expected, digest(other, [], expected), in_use)
    other[at] ^= 1
    assert differ(expected, digest(other, [], expected)) == any(start <= at < end for start, end in in_use)


def test_a_copy_of_another_space_differs_without_any_checksum():
    assert differ(Digest(2, 100, ()), digest(DATA[:100], [], Digest(2, 100, ())))
