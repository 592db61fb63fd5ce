"""The status chooses problems by their kinds, whatever their words are."""

from unittest.mock import MagicMock

from cloudverge_client.status import Problem, ProblemKind, listed
from cloudverge_mount.process import servedspace


def test_a_mount_whose_right_has_ended_does_not_repeat_why_it_was_offline_before(monkeypatch):
    found = [
        Problem(ProblemKind.SIGN_IN, "A"),
        Problem(ProblemKind.UPLOAD, "B"),
        Problem(ProblemKind.LOCAL_DISK, "C"),
    ]
    monkeypatch.setattr(servedspace, "describe", lambda config, space, partial_chunks: listed(found))
    space = MagicMock(failures=[])
    space.eviction.reason = "your right has ended"
    status = servedspace.ServedSpace(MagicMock(), MagicMock(), space).progress()
    assert status["degraded"] == ["C", "your right has ended"]
    assert status["degraded_kinds"] == ["room", "other"]
