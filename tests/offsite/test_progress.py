"""The progress of backups and restores is for terminals, and never mixes with the output of a command."""

import io
import sys

import pytest

from cloudverge_offsite.progress import Progress


@pytest.mark.parametrize("is_terminal", [True, False])
def test_only_a_terminal_shows_the_step_and_stdout_stays_apart(monkeypatch, capsys, is_terminal):
    shown = io.StringIO()
    shown.isatty = lambda: is_terminal
    monkeypatch.setattr(sys, "stderr", shown)
    monkeypatch.setenv("TERM", "xterm")
    monkeypatch.setenv("FORCE_COLOR", "1")
    with Progress() as progress:
        progress.begin("reading the database")
        progress.begin("sending contents", 400)
        progress.add(100)
        print("a result")
    assert capsys.readouterr().out == "a result\n"
    if is_terminal:
        assert "sending contents" in shown.getvalue()
        assert "25%" in shown.getvalue()
    else:
        assert shown.getvalue() == ""
