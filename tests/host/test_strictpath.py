"""A failing disk must not look like an empty one, in any version of Python."""

import ast
import errno
import os
from pathlib import Path

import pytest

from cloudverge_client.journal.segments import Journal
from cloudverge_host import strictpath

ROOT = Path(__file__).parents[2]
QUESTIONS = ("exists", "is_dir", "is_file", "is_symlink", "is_mount")


def fail(*_, **__):
    raise OSError(errno.EIO, "the disk has failed")


@pytest.fixture
def tree(tmp_path):
    (tmp_path / "folder" / "below").mkdir(parents=True)
    for name in ("file.log", ".hidden.log", "folder/a.log", "folder/below/a.log"):
        (tmp_path / name).touch()
    for name, target in (("link", "folder"), ("dangling", "nowhere"), ("loop", "loop")):
        (tmp_path / name).symlink_to(target)
    return tmp_path


@pytest.mark.parametrize("question", QUESTIONS)
def test_a_working_disk_gets_the_answers_of_pathlib(tree, question):
    for name in ("file.log", "folder", "link", "dangling", "loop", "missing", "file.log/x", "zero\0"):
        assert getattr(strictpath, question)(tree / name) == getattr(tree / name, question)(), name


@pytest.mark.parametrize("pattern", ["*", "*.log", "*/*", "*/a.log", "folder/*/a.log", "[fl]*", "missing/*"])
def test_a_pattern_has_the_matches_of_pathlib(tree, pattern):
    for folder in (tree, tree / "missing", tree / "file.log"):
        assert sorted(strictpath.glob(folder, pattern)) == sorted(folder.glob(pattern))


def test_descendants_include_symlinks_but_not_their_contents(tree):
    assert sorted(strictpath.descendants(tree)) == sorted(tree.rglob("*"))


def test_a_symlink_to_another_file_system_counts_as_a_mount(tmp_path):
    (tmp_path / "disk").symlink_to("/proc")
    assert strictpath.is_mount(tmp_path / "disk")


@pytest.mark.parametrize("question", QUESTIONS)
def test_an_error_of_the_disk_is_no_answer(tree, question, monkeypatch):
    with monkeypatch.context() as patch:
        patch.setattr(os, "stat", fail)
        with pytest.raises(OSError, match="the disk has failed"):
            getattr(strictpath, question)(tree)


def test_a_journal_that_cannot_be_listed_is_not_taken_for_empty(tmp_path, monkeypatch):
    with monkeypatch.context() as patch:
        patch.setattr(os, "listdir", fail)
        patch.setattr(os, "scandir", fail)
        with pytest.raises(OSError, match="the disk has failed"):
            Journal(tmp_path, fail)


def _hides_errors(node):
    """An ``entry`` is an ``os.DirEntry``, which raises errors, or a file of a package. ``self`` is never a path."""
    match node:
        case ast.Attribute(ast.Name("Path"), name):
            return name in QUESTIONS
        case ast.Call(ast.Attribute(receiver, name), arguments):
            is_risky = name in ("glob", "rglob") or (name in QUESTIONS and not arguments)
            return is_risky and ast.unparse(receiver) not in ("strictpath", "entry", "self")
    return False


def test_the_source_calls_no_method_of_a_path_that_hides_errors():
    found = [
        f"{path.relative_to(ROOT)}:{node.lineno}"
        for path in ROOT.glob("*/cloudverge_*/**/*.py")
        for node in ast.walk(ast.parse(path.read_bytes()))
        if _hides_errors(node)
    ]
    assert not found, "use cloudverge_host.strictpath"
