"""Programs that work in the same folders on two devices: git, logs, moves of folders, make."""

import os
import random
import subprocess
import threading
import time
from collections.abc import Callable
from functools import partial
from pathlib import Path

import pytest

from tests.fixtures.cluster import wait_until


def at_once(*tasks: Callable[[], None]) -> None:
    """Run these in threads, and raise the first error."""
    errors: list[BaseException] = []

    def run(task: Callable[[], None]) -> None:
        try:
            task()
        except BaseException as error:
            errors.append(error)

    threads = [threading.Thread(target=run, args=(task,)) for task in tasks]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    if errors:
        raise errors[0]


def git(folder: Path, *words: str) -> subprocess.CompletedProcess[str]:
    identity = ("-c", "user.name=ann", "-c", "user.email=ann@example.org", "-c", "gc.auto=0")
    return subprocess.run(
        ["git", *identity, "-C", str(folder), *words], capture_output=True, text=True, timeout=60, check=False
    )


def test_two_devices_commit_to_one_repository(pair):
    """git relies on ``index.lock``: only one of two programs may create it.

    ``git commit`` reads the index before it takes this lock. So it can undo what another program has just added, on any
    file system. Then the file is added again.
    """
    assert git(pair.ann.path, "init", "-q", "repo").returncode == 0
    made: list[str] = []

    def commit(folder: Path, who: str) -> None:
        for number in range(6):
            (folder / f"{who}{number}").write_text(who)
            while True:
                done = git(folder, "add", f"{who}{number}")
                if not done.returncode:
                    done = git(folder, "commit", "-q", "-m", f"{who}{number}", f"{who}{number}")
                if not done.returncode:
                    break
                assert any(word in done.stderr for word in ("lock", "index", "did not match")), done.stderr
                time.sleep(0.02)
            made.append(f"{who}{number}")

    at_once(lambda: commit(pair.ann / "repo", "ann"), lambda: commit(pair.bob / "repo", "bob"))
    for mount in pair:
        assert sorted(git(mount / "repo", "log", "--format=%s").stdout.split()) == sorted(made)
        check = git(mount / "repo", "fsck", "--strict")
        assert not check.returncode, check.stderr


def test_lines_appended_on_two_devices_are_all_there_and_whole(pair):
    lines = 60

    def append(path: Path, who: str) -> None:
        with path.open("a", buffering=1) as log:
            for number in range(lines):
                log.write(f"{who} {number} {'x' * 100}\n")

    at_once(
        *(lambda m=mount, w=who: append(m / "log", w) for who, mount in zip("abcd", pair * 2, strict=True))
    )
    wanted = sorted(f"{who} {number} {'x' * 100}" for who in "abcd" for number in range(lines))
    for mount in pair:
        assert sorted((mount / "log").read_text().splitlines()) == wanted


def test_readers_follow_a_log_to_which_two_devices_append(mixed_pair):
    logs = [mount / "log" for mount in mixed_pair]
    logs[0].write_bytes(b"start\n")
    lines = {
        log: [b"%d %d\n" % (who, n) * (1 + n % 5 * 400) for n in range(80)] for who, log in enumerate(logs)
    }
    size = len(b"start\n") + sum(len(line) for each in lines.values() for line in each)
    seen = {log: bytearray() for log in logs}

    def append(log: Path) -> None:
        with log.open("ab", buffering=0) as file:
            for line in lines[log]:
                file.write(line)
                end = file.tell()
                wait_until(lambda end=end: len(seen[log]) >= end, 30, "the reader has got this far", 0.002)

    def follow(log: Path) -> None:
        with log.open("rb", buffering=0) as file:

            def read_more() -> bytes:
                seen[log] += (data := file.read(8192))
                return data

            while len(seen[log]) < size:
                wait_until(read_more, 30, "the log has grown", 0.001)

    at_once(*(partial(task, log) for task in (append, follow) for log in logs))
    assert logs[0].stat().st_size == size
    assert seen[logs[0]] == logs[0].read_bytes()  # only the direct binding promises this


def test_folders_moved_into_each_other_from_two_devices_stay_a_tree(pair):
    names = [f"folder{number}" for number in range(5)]
    for name in names:
        (pair.ann / name).mkdir()
        (pair.ann / name / f"file of {name}").touch()

    def move(root: Path, seed: int) -> None:
        rng = random.Random(seed)
        for _ in range(40):
            folders = [Path(place) for place, _, _ in os.walk(root)]
            try:
                source, target = rng.sample(folders, 2)
                if source != root:
                    began = time.monotonic()
                    source.rename(target / source.name)
                    assert time.monotonic() < began + 20, "the devices have waited for each other"
            except OSError, ValueError:
                pass  # into itself, or moved by the other device meanwhile

    at_once(lambda: move(pair.ann.path, 1), lambda: move(pair.bob.path, 2))
    for mount in pair:
        found = sorted(name for _, folders, files in os.walk(mount.path) for name in (*folders, *files))
        assert found == sorted([*names, *(f"file of {name}" for name in names)])


def test_make_builds_what_was_just_saved_on_the_other_device(pair):
    (pair.ann / "Makefile").write_text("result: source\n\tcp source result\n")
    for number in range(10):
        (pair.bob / "source").write_text(f"version {number}")
        subprocess.run(["make", "-s", "-C", str(pair.ann.path)], check=True, timeout=60)
        assert (pair.bob / "result").read_text() == f"version {number}"


def test_an_archive_is_unpacked_on_one_device_while_the_other_one_lists_and_saves(pair, tmp_path):
    source = tmp_path / "tree"
    for number in range(300):
        folder = source / f"folder{number // 20}"
        folder.mkdir(parents=True, exist_ok=True)
        (folder / f"file{number}").write_text(f"{number}" * 100)
    subprocess.run(["tar", "cf", str(tmp_path / "tree.tar"), "-C", str(tmp_path), "tree"], check=True)
    ended = threading.Event()

    def unpack() -> None:
        try:
            command = ["tar", "xf", str(tmp_path / "tree.tar"), "-C", str(pair.ann.path)]
            subprocess.run(command, check=True, timeout=240)
        finally:
            ended.set()

    def work() -> None:
        number = 0
        while not ended.is_set():
            os.listdir(pair.bob.path)
            (pair.bob / f"note{number}").write_text("note")
            number += 1
            time.sleep(0.1)

    at_once(unpack, work)
    command = ["diff", "-r", str(source), str(pair.bob / "tree")]
    assert not subprocess.run(command, check=False, capture_output=True).stdout


@pytest.mark.faults
def test_a_killed_device_delays_others_for_some_seconds_only(pair):
    (pair.ann / "folder").mkdir()
    (pair.ann / "folder" / "file").write_text("closed")
    pair.ann.sync()
    pair.ann.kill()
    began = time.monotonic()
    assert (pair.bob / "folder" / "file").read_text() == "closed"
    assert time.monotonic() < began + 5, "it can be read as it was committed"
    (pair.bob / "folder" / "file").write_text("changed")
    assert time.monotonic() < began + 20
    pair.bob.sync()
