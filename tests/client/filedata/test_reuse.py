"""The index of uploaded contents, and the choice of what to reuse."""

import itertools
import random
import sqlite3
from contextlib import closing

import pytest

from cloudverge_client.filedata.upload.dirtyfile import DirtyFile
from cloudverge_client.filedata.upload.pieces import Landing
from cloudverge_client.filedata.upload.reuse.cutting import cut_up
from cloudverge_client.filedata.upload.reuse.index import ReuseIndex, Row
from cloudverge_client.filedata.upload.reuse.plan import (
    WINDOW_BYTES,
    Cut,
    Uploading,
    extents_of,
    next_window,
    worth_reusing,
)
from cloudverge_protocol.inodes import Extent

DATA, SCOPE, CHUNK = random.Random(1).randbytes(1_000_000), b"scope", 7


def found(index, data=DATA, scope=SCOPE):
    return extents_of(index.examine(scope, 0, [data], goes_on=False))


def learn(index):
    cuts = index.examine(SCOPE, 0, [DATA], goes_on=False)
    index.add([Row(SCOPE, cut.digest, ((CHUNK, cut.start, cut.end - cut.start),)) for cut in cuts])
    index.close()


@pytest.fixture
def index(tmp_path):
    with closing(ReuseIndex(tmp_path / "index")) as index:
        learn(index)
        yield index


def test_the_bytes_around_an_insertion_are_found(index):
    changed = DATA[:500_000] + b"inserted" + DATA[500_000:]
    extents = found(index, changed)
    assert len(extents) == 2
    assert sum(each.length for each in extents) > 850_000
    assert all(changed[e.offset : e.end] == DATA[e.chunk_offset :][: e.length] for e in extents)


def test_the_rows_of_another_session_or_history_are_not_found(index):
    assert found(index, scope=b"other") == []


@pytest.mark.parametrize(
    "stored", ["x'08' || substr(stored, 2)", "(select stored from cuts where age = 1)", "x''", "5"]
)
def test_a_changed_row_is_not_found(index, tmp_path, stored):
    with closing(sqlite3.connect(tmp_path / "index")) as database, database:
        database.execute(f"update cuts set stored = cast({stored} as blob) where age > 1")
    assert [each.offset for each in found(index)] == [0]
    assert found(index)[0].length < 140_000


@pytest.mark.parametrize("seed", range(30))
def test_a_damaged_file_gives_no_wrong_place_and_is_filled_again(index, tmp_path, seed):
    chance, stored = random.Random(seed), bytearray((tmp_path / "index").read_bytes())
    for _ in range(chance.choice((3, 100))):
        stored[chance.randrange(len(stored))] = chance.randrange(256)
    (tmp_path / "index").write_bytes(stored[: chance.choice((None, None, 5000))])
    assert all((each.chunk, each.chunk_offset) == (CHUNK, each.offset) for each in found(index))
    for _ in range(2):  # the first attempt may discard the file
        learn(index)
    assert found(index)


def test_an_index_without_a_folder_finds_nothing(tmp_path):
    learn(index := ReuseIndex(tmp_path / "missing/index"))
    assert found(index) == []


def test_a_full_index_drops_its_oldest_rows(tmp_path):
    with closing(ReuseIndex(tmp_path / "index", rows_max=5)) as index:
        learn(index)
        assert [bool(cut.stored) for cut in index.examine(SCOPE, 0, [DATA], goes_on=False)][-6:] == [
            False
        ] + [True] * 5


def cuts_at(offsets, length=32_768):
    return [Cut(n * length, (n + 1) * length, b"", ((CHUNK, at, length),)) for n, at in enumerate(offsets)]


def reused_of(cuts):
    return worth_reusing(cuts, cuts[-1].end)


def test_scattered_bytes_are_uploaded_again_but_repeated_ones_are_not():
    assert reused_of(cuts_at(range(0, 64 * 50_000, 50_000))) == []
    assert len(reused_of(cuts_at([0] * 32, 65_536))) == 32
    assert reused_of(cuts_at([0] * 256, 8192)) == []
    assert len(reused_of(cuts_at(range(0, 64 * 32_768, 32_768)))) == 64


def test_short_ranges_are_not_hashed_and_a_long_one_is_in_windows():
    file = DirtyFile(1)
    file.write(0, bytes(4096), 1)
    file.write(1_000_000, bytes(WINDOW_BYTES + 10), 2)
    window = next_window(file, -1, is_due=True)
    assert (window.start, window.end, window.goes_on) == (1_000_000, 1_000_000 + WINDOW_BYTES, True)
    assert file.examined_bytes(1 << 30) == 4096


@pytest.mark.parametrize("is_due", [False, True])
def test_the_end_of_a_file_ends_a_cut_only_when_it_is_due(is_due):
    file = DirtyFile(1)
    file.write(0, DATA, 1)
    assert next_window(file, -1, is_due=is_due).goes_on is not is_due


def test_only_unchanged_unsent_bytes_land_on_stored_ones():
    file = DirtyFile(1)
    file.write(0, bytes(100), 1)
    file.take(10, flight=1)
    file.write(40, bytes(10), 2)
    file.land_stored(Extent(0, 90, CHUNK, 1000), seq=1)
    assert [(p.start, p.end, p.at) for p in file if p.chunk] == [(10, 40, 1010), (50, 90, 1050)]
    assert file.unsent == 20


@pytest.mark.parametrize("is_overwritten", [False, True])
def test_a_cut_is_stored_when_all_its_bytes_have_landed_unchanged(is_overwritten):
    file, cut = DirtyFile(1), Uploading(Cut(0, 100, b"", ()), seq=1)
    file.write(0, bytes(100), 1)
    file.take(60, flight=1)
    file.land(1, CHUNK, [Landing(0, 60, 500)])
    assert cut.follow(file)
    if is_overwritten:
        file.write(99, b"x", 2)
    file.take(40, flight=2)
    file.land(2, CHUNK + 1, [Landing(60, 100, 0)])
    assert not cut.follow(file)
    assert cut.is_stored is not is_overwritten
    assert is_overwritten or cut.stored == ((CHUNK, 500, 60), (CHUNK + 1, 0, 40))


@pytest.mark.parametrize("seed", range(20))
@pytest.mark.parametrize("goes_on", [False, True])
def test_the_cuts_do_not_depend_on_the_sizes_of_the_writes(seed, goes_on):
    chance, data = random.Random(seed), DATA + bytes(500_000) + DATA[: seed * 999]
    edges = sorted({0, len(data), *chance.sample(range(len(data)), chance.choice((1, 8, 500)))})
    cuts = list(cut_up([data[low:high] for low, high in itertools.pairwise(edges)], goes_on=goes_on))
    assert list(map(len, cuts)) == list(map(len, cut_up([data], goes_on=goes_on)))
    assert data.startswith(joined := b"".join(cuts))
    assert (joined == data) is not goes_on
