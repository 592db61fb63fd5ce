"""A long stream of new bytes is hashed as tiles, and later saves find them."""

import random
from contextlib import closing

import pytest

from cloudverge_client.filedata.upload.reuse import cutting, search
from cloudverge_client.filedata.upload.reuse.index import ReuseIndex, Row
from cloudverge_client.filedata.upload.reuse.plan import WINDOW_BYTES, Cut, extents_of
from cloudverge_client.filedata.upload.reuse.search import Progress, look_up
from cloudverge_client.filedata.upload.reuse.tiles import TILE_BYTES, Contents, fitted

MIB, SCOPE = 1 << 20, b"scope"
OLD = random.Random(1).randbytes(32 * MIB + 12_345)
FRESH = random.Random(2).randbytes(13_000_000)


class Device:
    """Saves files as the reuser does. Each save is a chunk that holds the whole file."""

    def __init__(self, index):
        self.index, self.chunks = index, [b""]

    def save(self, data, write_bytes=MIB):
        """Returns how many bytes were not found. Each hit must name the bytes of the file."""
        self.chunks.append(data)
        progress, missed_bytes, view, rows = Progress(0), len(data), memoryview(data), []
        while (start := progress.end) < len(data):
            end = min(len(data), start + WINDOW_BYTES)
            buffers = [view[at : min(end, at + write_bytes)] for at in range(start, end, write_bytes)]
            cuts, hits, progress = look_up(
                self.index, SCOPE, Contents(start, buffers), progress, goes_on=end < len(data)
            )
            assert start < progress.end <= end
            for hit in extents_of(hits):
                stored = self.chunks[hit.chunk][hit.chunk_offset : hit.chunk_offset + hit.length]
                assert start <= hit.offset < hit.end <= progress.end
                assert stored == data[hit.offset : hit.end]
                start, missed_bytes = hit.end, missed_bytes - hit.length
            chunk = len(self.chunks) - 1
            rows += [
                Row(SCOPE, cut.digest, ((chunk, cut.start, cut.end - cut.start),))
                for cut in cuts
                if not cut.stored
            ]
        self.index.add(rows)
        return missed_bytes


@pytest.fixture
def device(tmp_path):
    with closing(ReuseIndex(tmp_path / "index")) as index:
        yield Device(index)


def test_only_samples_of_a_long_new_stream_are_cut(device, monkeypatch):
    lengths, cutter = [], cutting._CUTTER

    class Counting:
        def cut_buf(self, data):
            lengths.append(len(data))
            return cutter.cut_buf(data)

    monkeypatch.setattr(cutting, "_CUTTER", Counting())
    device.save(OLD, WINDOW_BYTES)
    assert sum(lengths) <= search.NEW_AFTER_BYTES + WINDOW_BYTES + len(OLD) / 6


@pytest.mark.parametrize("write_bytes", [4096, 100_001, MIB])
def test_an_unchanged_stream_is_found_whole(device, write_bytes):
    device.save(OLD)
    assert device.save(OLD, write_bytes) == 0


@pytest.mark.parametrize("seed", range(8))
def test_each_change_of_a_stream_costs_about_a_tile_and_only_in_one_save(device, seed):
    chance, data = random.Random(seed), OLD
    device.save(data)
    for _ in range(3):
        for _ in range(2):
            at = chance.randrange(len(data))
            data = data[:at] + chance.randbytes(1000) + data[at + chance.choice((0, 1000, 300_000)) :]
        assert device.save(data) <= 2 * 3 * TILE_BYTES
    assert device.save(data) == 0


def test_the_tiles_after_a_long_insertion_are_found_again(device):
    device.save(OLD)
    assert device.save(FRESH + OLD[16 * MIB :]) <= len(FRESH) + 2 * WINDOW_BYTES


def test_the_cuts_that_an_earlier_release_has_indexed_are_found_after_a_long_insertion(device):
    device.chunks.append(OLD)
    cuts = device.index.examine(SCOPE, 0, [OLD], goes_on=False)
    device.index.add([Row(SCOPE, cut.digest, ((1, cut.start, cut.end - cut.start),)) for cut in cuts])
    assert device.save(FRESH + OLD) <= len(FRESH) + WINDOW_BYTES


def test_a_tile_in_two_chunks_is_trimmed_to_the_gaps():
    tile = Cut(100, 200, b"hash", ((1, 1000, 40), (2, 0, 60)))
    assert [(part.start, part.stored) for part in fitted([tile], [(0, 110), (130, 150), (190, 300)])] == [
        (100, ((1, 1000, 10),)),
        (130, ((1, 1030, 10), (2, 0, 10))),
        (190, ((2, 50, 10),)),
    ]
