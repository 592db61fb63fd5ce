"""The journal file: its records can be read again after a crash or damage, up to the first invalid one."""

import os
import shutil
from types import SimpleNamespace

import pytest
from hypothesis import given
from hypothesis import strategies as st

from cloudverge_client.journal import segments as journals
from cloudverge_client.journal.records import ENTRY, FORMAT, HEADER, HeaderRecord, frame, unframe
from cloudverge_client.journal.recovery import belongs
from cloudverge_client.journal.segments import Journal
from cloudverge_protocol.errors import NoRoom


def header(valid_end: int) -> HeaderRecord:
    return HeaderRecord(FORMAT, "c", "h", 1, 1, valid_end)


def payloads(journal: Journal) -> list[bytes]:
    return [bytes(found.payload) for found in journal.replay() if found.kind != HEADER]


@pytest.fixture
def journal(tmp_path):
    held = Journal(tmp_path, header)
    yield held
    held.close()


def again(journal: Journal, tmp_path) -> Journal:
    journal.close()
    return Journal(tmp_path, header)


def test_records_are_read_in_order_at_the_same_positions(journal, tmp_path) -> None:
    for number in range(10):
        journal.append(ENTRY, b"%d" % number)
    end = journal.end
    later = again(journal, tmp_path)
    assert payloads(later) == [b"%d" % number for number in range(10)]
    assert later.end == end
    positions = [found.position for found in later.scan(0)]
    assert positions == sorted(set(positions))
    assert next(bytes(found.payload) for found in later.scan(positions[5])) == b"4"


def test_each_start_uses_a_new_segment(journal, tmp_path) -> None:
    journal.append(ENTRY, b"one")
    later = again(journal, tmp_path)
    assert payloads(later) == [b"one"]
    later.append(ENTRY, b"two")
    assert later.segment == 2
    last = again(later, tmp_path)
    assert payloads(last) == [b"one", b"two"]


def test_an_incomplete_last_record_is_skipped_and_later_segments_are_read(journal, tmp_path) -> None:
    journal.append(ENTRY, b"kept")
    journal.append(ENTRY, b"torn")
    journal.close()
    path = tmp_path / "00000001.log"
    path.write_bytes(path.read_bytes()[:-2])
    later = Journal(tmp_path, header)
    assert payloads(later) == [b"kept"]
    later.append(ENTRY, b"after")
    last = again(later, tmp_path)
    assert payloads(last) == [b"kept", b"after"]
    assert not last.damaged
    last.close()


def test_reading_ends_at_a_damaged_record_and_the_rest_is_saved(journal, tmp_path) -> None:
    journal.append(ENTRY, b"kept")
    middle = journal.end & 0xFFFFFFFF
    journal.append(ENTRY, b"rotten")
    journal.append(ENTRY, b"built on it")
    later = again(journal, tmp_path)
    assert len(payloads(later)) == 3
    later.append(ENTRY, b"built on it too")
    later.close()
    path = tmp_path / "00000001.log"
    data = bytearray(path.read_bytes())
    data[middle + 10] ^= 1
    path.write_bytes(data)
    last = Journal(tmp_path, header)
    assert payloads(last) == [b"kept"]
    assert last.damaged
    assert [path.name for path in tmp_path.glob("*.damaged")] == ["00000002.damaged"]


def test_trimming_removes_old_segments_but_never_the_current_one(journal, tmp_path, monkeypatch) -> None:
    monkeypatch.setattr(journals, "SEGMENT_BYTES", 64)
    for number in range(20):
        journal.append(ENTRY, b"record %d" % number)
    assert journal.segment > 5
    journal.trim(4)
    assert journal.first_segment == 4
    journal.trim(1 << 30)
    assert journal.first_segment == journal.segment
    assert journal.size_bytes == sum(path.stat().st_size for path in tmp_path.glob("*.log"))
    first = payloads(again(journal, tmp_path))
    assert first[-1] == b"record 19"


def test_a_local_database_is_not_used_if_the_segment_of_its_position_is_gone(journal, monkeypatch) -> None:
    """A power cut can undo the database's last writes, but keep the deletion of the segments that they included."""
    rights = SimpleNamespace(cluster="c", history="h", space=1)
    state = vars(rights) | {"position": journal.end}
    replica = SimpleNamespace(state=state.get)
    assert belongs(replica, rights, journal, is_resumable=False)
    monkeypatch.setattr(journals, "SEGMENT_BYTES", 64)
    journal.append(ENTRY, b"first")
    assert belongs(replica, rights, journal, is_resumable=False)
    state["position"], segment = journal.end, journal.segment
    for number in range(20):
        journal.append(ENTRY, b"record %d" % number)
    journal.trim(segment)
    assert belongs(replica, rights, journal, is_resumable=False)
    journal.trim(segment + 1)
    assert not belongs(replica, rights, journal, is_resumable=False)
    assert belongs(replica, rights, journal, is_resumable=True)  # a mount after a start on a full disk


def test_a_full_disk_leaves_no_trace_of_the_record(journal, tmp_path, monkeypatch) -> None:
    journal.append(ENTRY, b"kept")
    end, write = journal.end, os.write
    monkeypatch.setattr(os, "write", lambda fd, data: write(fd, data[:5]))
    monkeypatch.setattr(shutil, "disk_usage", lambda path: disk)
    disk = SimpleNamespace(free=0)
    with pytest.raises(NoRoom):
        journal.append(ENTRY, b"lost")
    assert "cannot write the journal" in journal.trouble.reason
    disk.free = 1 << 30
    assert journal.trouble.reason == ""
    monkeypatch.undo()
    assert journal.end == end
    journal.append(ENTRY, b"next")
    assert payloads(again(journal, tmp_path)) == [b"kept", b"next"]


def test_a_segment_that_could_not_begin_on_a_full_disk_begins_later(tmp_path, monkeypatch) -> None:
    journal, write = Journal(tmp_path, header), os.write
    monkeypatch.setattr(os, "write", lambda fd, data: write(fd, data[:5]))
    for _ in range(2):
        with pytest.raises(NoRoom):
            journal.append(ENTRY, b"lost")
    monkeypatch.undo()
    journal.append(ENTRY, b"kept")
    assert payloads(again(journal, tmp_path)) == [b"kept"]


@given(st.binary(max_size=200), st.integers(0, 250), st.integers(0, 7), st.integers(1, 9))
def test_records_with_a_flipped_bit_or_of_another_segment_are_invalid(payload, at, bit, segment) -> None:
    data = bytearray(frame(3, ENTRY, payload))
    assert unframe(3, memoryview(data), 0) == (ENTRY, memoryview(payload), len(data))
    if segment != 3:
        assert unframe(segment, memoryview(data), 0) is None
    data[at % len(data)] ^= 1 << bit
    assert unframe(3, memoryview(data), 0) is None


@given(st.binary(max_size=100))
def test_invalid_bytes_are_not_a_record(data) -> None:
    assert unframe(1, memoryview(data), 0) is None or len(data) >= 9
