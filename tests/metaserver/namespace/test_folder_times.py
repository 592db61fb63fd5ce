"""A mount corrects the mtime of a folder after a rename that has waited. No user has asked for that change."""

from datetime import UTC, datetime

from cloudverge_client.history.undolog import UndoLog
from cloudverge_metaserver.audit.lines import Gathering
from cloudverge_protocol.operations import Rename, Setattr

FOLDER, FILE = 5, 6
RENAME = Rename(FOLDER, b"part", FOLDER, b"video", FILE, 0, 0, False, 7, 0, 100)
CORRECTION = Setattr(FOLDER, 200, mtime_ns=200)
CHMOD = Setattr(FOLDER, 50, mode=0o700)


def log_of(undone, staying=()):
    log = UndoLog()
    for seq, op in enumerate((*undone, *staying), 1):
        log.add(op, seq, is_undone=seq <= len(undone))
    return log


def test_undo_needs_no_earlier_state_of_a_folder_whose_mtime_was_corrected():
    assert not log_of([RENAME, CORRECTION]).is_edited(FOLDER)
    assert log_of([RENAME, CHMOD]).is_edited(FOLDER)
    assert log_of([CORRECTION]).is_edited(FOLDER)


def test_the_correction_by_another_device_does_not_keep_a_folder_from_being_undone():
    log = log_of([CHMOD], [RENAME, CORRECTION])
    assert (log.theirs, log.mtimes) == (set(), {})


def test_the_log_of_files_has_no_line_for_the_correction():
    gathering = Gathering()
    for seq, op in enumerate((RENAME, CORRECTION), 1):
        gathering.add(seq, 1, datetime.now(UTC), op)
    assert [line.action for line in gathering.lines] == ["renamed"]
