"""What each verb of ./dev sets up, with stand-ins for apt and for the installation of Python packages."""

import os
import shutil
import subprocess
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[2]
STAND_INS = {
    "dpkg-query": 'grep -qw -- "$4" "$CALLS" && echo ii',
    "apt-get": 'echo "apt $*" >>"$CALLS"',
    "sudo": 'case $1 in sed | ln) ;; *) exec "$@" ;; esac',
    "id": "echo 1000",
    "cvumount": 'echo "cvumount $*" >>"$CALLS"',
    "python": "",
    "python3": '[ "$2" != install ] || { echo "extra $3" >>"$CALLS"; [ ! -e "$CALLS.fail" ]; }',
}


class Clone:
    def __init__(self, folder):
        self.root, self.programs, self._calls = folder / "a clone", folder / "bin", folder / "calls"
        self.root.mkdir()
        self.programs.mkdir()
        self._calls.touch()
        for name in ("dev", "devenv.py", ".python-version", "pyproject.toml", "requirements.lock"):
            shutil.copy(ROOT / name, self.root)
        for name, script in STAND_INS.items():
            (self.programs / name).write_text(f"#!/bin/sh\n{script}\n")
            (self.programs / name).chmod(0o755)

    def dev(self, *words, python="python3"):
        """The exit code, and what was installed."""
        before = self._calls.read_text()
        env = {"PATH": f"{self.programs}:{os.defpath}", "CALLS": str(self._calls)}
        env["CLOUDVERGE_PYTHON"] = python
        done = subprocess.run([self.root / "dev", *words], env=env, capture_output=True, timeout=60)
        return done.returncode, self._calls.read_text().removeprefix(before)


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


def test_a_new_environment_gets_the_default_python_unless_the_user_chooses_another(clone):
    default = clone.programs / f"python{(ROOT / '.python-version').read_text().strip()}"
    default.write_text(
        '#!/bin/sh\nif [ "$1" = -c ]; then echo "$0"; else echo "default Python" >>"$CALLS"; fi\n'
    )
    default.chmod(0o755)
    assert "default Python" not in clone.dev("run", "true")[1]
    shutil.rmtree(clone.root / ".venv")
    assert clone.dev("run", "true", python="") == (0, "default Python\n")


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
