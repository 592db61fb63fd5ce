"""What each verb of ./dev sets up, with stand-ins for apt and for the installation of Python packages."""

import os
import shutil
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[2]
VERSION = (ROOT / ".python-version").read_text().strip()
A_PYTHON = """[ "$1" != -c ] || exec echo "$0"
echo "${0##*/}" >"$CALLS.python"
echo "extra $3" >>"$CALLS"
[ ! -e "$CALLS.fail" ]"""
STAND_INS = {
    "dpkg-query": 'grep -qw -- "$4" "$CALLS" && echo ii',
    "apt-get": 'echo "apt $*" >>"$CALLS"',
    "sudo": 'case $1 in sed | ln) ;; *) exec "$@" ;; esac',
    "id": "echo 1000",
    "cvumount": 'echo "cvumount $*" >>"$CALLS"',
    "python": "",
    f"python{VERSION}": "exit 1",
    "chosen": A_PYTHON,
    "downloaded": A_PYTHON,
}
# The system's Python runs this to download another one.
DEVENV = """import os, sys
if sys.argv[1:] != ["python"] or os.path.exists(os.environ["CALLS"] + ".offline"):
    sys.exit(1)
print(os.path.join(os.path.dirname(os.environ["CALLS"]), "bin", "downloaded"))
"""


class Clone:
    def __init__(self, folder):
        self.root, self.programs, self._calls = folder / "a clone", folder / "bin", folder / "calls"
        (self.root / "packaging").mkdir(parents=True)
        self.programs.mkdir()
        self._calls.touch()
        for name in (
            "dev",
            ".python-version",
            "packaging/python.lock",
            "pyproject.toml",
            "requirements.lock",
        ):
            shutil.copy(ROOT / name, self.root / name)
        (self.root / "devenv.py").write_text(DEVENV)
        for name, script in STAND_INS.items():
            (self.programs / name).write_text(f"#!/bin/sh\n{script}\n")
            (self.programs / name).chmod(0o755)

    def dev(self, *words, python="chosen"):
        """The exit code, and what was installed."""
        before = self._calls.read_text()
        env = {"PATH": f"{self.programs}:{os.defpath}", "CALLS": str(self._calls)}
        env["CLOUDVERGE_PYTHON"] = python
        done = subprocess.run([self.root / "dev", *words], env=env, capture_output=True, timeout=60)
        self.said = done.stderr.decode()
        return done.returncode, self._calls.read_text().removeprefix(before)

    def python_of_set_up(self, chosen=""):
        """Which Python a new set-up takes."""
        (self.root / ".venv/stamp-mount").unlink(missing_ok=True)
        assert self.dev("run", "true", python=chosen)[0] == 0, self.said
        return self._calls.with_suffix(".python").read_text().strip()

    def give_environment(self, python):
        (self.root / ".venv/bin").mkdir(parents=True)
        (self.root / ".venv/bin/python").symlink_to(python)


@pytest.fixture
def clone(tmp_path):
    return Clone(tmp_path)


def test_a_mount_gets_only_what_it_needs_and_tests_add_the_rest(clone):
    code, installed = clone.dev("run", "true")
    assert code == 0
    assert {"fuse3", "embedded,heif"} <= {*installed.split()}
    assert not {"gcc", "chromium", "dev"} & {*installed.split()}
    code, added = clone.dev("test")
    assert code == 0
    assert {"gcc", "chromium", "dev"} <= {*added.split()}
    assert "fuse3" not in added.split()


def test_a_chosen_python_that_is_missing_is_not_replaced_by_another(clone):
    code, installed = clone.dev("run", "true", python="python3.99")
    assert code == 1
    assert "extra" not in installed


def test_the_chosen_python_comes_before_that_of_path_and_that_before_a_download(clone):
    assert clone.python_of_set_up() == "downloaded"
    shutil.copy(clone.programs / "chosen", clone.programs / f"python{VERSION}")
    assert clone.python_of_set_up() == f"python{VERSION}"
    assert clone.python_of_set_up("chosen") == "chosen"


def test_an_environment_keeps_a_python_that_is_new_enough(clone):
    (own := clone.programs / "own").write_text(f"#!/bin/sh\necho {clone.programs}/chosen\n")
    own.chmod(0o755)
    clone.give_environment(own)
    assert clone.python_of_set_up() == "chosen"


def test_a_python_that_is_too_old_is_replaced_in_an_environment_and_refused_as_a_choice(clone):
    (clone.root / ".python-version").write_text("3.999\n")
    clone.give_environment(sys.executable)
    assert clone.python_of_set_up() == "downloaded"
    (clone.root / ".venv/stamp-mount").unlink()
    assert clone.dev("run", "true", python=sys.executable) == (1, "")
    assert "does not run as Python 3.999 or later" in clone.said


def test_after_a_failed_download_one_line_says_how_to_get_python(clone, tmp_path):
    (tmp_path / "calls.offline").touch()
    assert clone.dev("run", "true", python="")[0] == 1
    assert f"uv python install {VERSION}" in clone.said


def test_nothing_is_done_again_after_the_tests(clone):
    clone.dev("test")
    assert clone.dev("run", "true") == clone.dev("soak") == (0, "")


def test_a_new_lock_file_and_a_move_of_the_clone_are_noticed(clone):
    clone.dev("run", "true")
    (clone.root / "requirements.lock").write_text("")
    assert clone.dev("run", "true") == (0, "extra embedded,heif\n")
    clone.root = clone.root.rename(clone.root.with_name("moved"))
    assert clone.dev("run", "true") == (0, "extra embedded,heif\n")


def test_a_return_to_an_earlier_commit_installs_its_versions_again(clone):
    clone.dev("test")
    (clone.root / "requirements.lock").write_text("")
    clone.dev("run", "true")
    shutil.copy(ROOT / "requirements.lock", clone.root)
    assert clone.dev("test") == (0, "extra dev\n")


def test_of_two_at_once_only_one_installs(clone, tmp_path):
    with ThreadPoolExecutor() as pool:
        assert [code for code, _ in pool.map(clone.dev, ["run"] * 2, ["true"] * 2)] == [0, 0]
    assert (tmp_path / "calls").read_text().count("extra") == 1


def test_a_failed_set_up_is_repeated_and_does_not_prevent_unmounting(clone, tmp_path):
    (tmp_path / "calls.fail").touch()
    assert clone.dev("run", "true")[0] == 1
    (clone.root / ".venv/bin").mkdir()
    shutil.copy(clone.programs / "cvumount", clone.root / ".venv/bin")
    assert clone.dev("umount", "cloud") == (0, "extra embedded,heif\ncvumount cloud\n")
    (tmp_path / "calls.fail").unlink()
    assert clone.dev("run", "true") == (0, "extra embedded,heif\n")
