"""Which states the extension for Nautilus reads, and when."""

import pytest

from cloudverge_cli.desktop import marks
from cloudverge_cli.desktop.marks import READS_MAX, READS_PER_TICK, Marks


class Manager:
    """A file manager over a table of states."""

    def __init__(self, states):
        self.states, self.drawn, self.reads, self.asked = states, {}, [], []
        self.marks = Marks(self)

    def read(self, path, is_folder, then):
        self.asked.append(path)
        self.reads.append(lambda: then(self.states.get(path, "")))

    def is_shown(self, path):
        return path in self.drawn

    def redraw(self, path):
        self.drawn[path] = self.marks.seen(path)

    def show(self, *paths):
        for path in paths:
            self.redraw(path)
        self.answer()

    def tick(self):
        self.marks.tick()
        self.answer()

    def answer(self):
        while self.reads:
            assert len(self.reads) <= READS_MAX
            self.reads.pop(0)()


@pytest.fixture
def large():
    files = {f"/cloud/{number}": "online" for number in range(5 * READS_PER_TICK)}
    return Manager(files | {"/cloud": "online"}), list(files)


def test_outside_mounts_no_file_is_read_not_even_the_root_of_a_share():
    manager = Manager({"/cloud.shared/team": "online"})
    manager.show("/cloud.shared/team", "/cloud.shared/other")
    manager.tick()
    assert manager.asked == ["/cloud.shared"]
    assert manager.marks.is_idle


def test_a_folder_that_becomes_a_mountpoint_gets_marks():
    manager = Manager({})
    manager.show("/cloud/a")
    manager.tick()
    manager.states = {"/cloud": "online", "/cloud/a": "cached"}
    manager.show("/cloud/a")
    assert manager.drawn == {"/cloud/a": "cached"}


def test_a_large_folder_is_read_once_and_then_refreshed_in_parts(large):
    manager, files = large
    manager.show(*files)
    assert len(manager.asked) == len(files) + 1
    manager.states |= dict.fromkeys(files, "pinned")
    for count in range(1, 6):
        manager.tick()
        assert list(manager.drawn.values()).count("pinned") == count * READS_PER_TICK


def test_a_file_in_transfer_does_not_wait_for_its_turn(large):
    manager, files = large
    manager.states[files[0]] = "unsent"
    manager.show(*files)
    for state in ("fetching", "pinned"):
        manager.states[files[0]] = state
        manager.tick()
        assert manager.drawn[files[0]] == state


def test_files_that_are_not_shown_any_more_are_forgotten(large):
    manager, files = large
    manager.show(*files)
    manager.drawn.clear()
    manager.asked.clear()
    manager.tick()
    assert manager.marks.is_idle
    assert not manager.asked


def test_files_beyond_the_limit_have_no_mark(large, monkeypatch):
    monkeypatch.setattr(marks, "FILES_MAX", 10)
    manager, files = large
    manager.show(*files)
    manager.show(*files)
    assert list(manager.drawn.values()).count("online") == 10
