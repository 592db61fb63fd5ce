"""Appends and synchronous writes on a cluster: beside a second device, and when the mount is killed."""

import contextlib
import os
from concurrent.futures import ThreadPoolExecutor
from functools import partial

import pytest

from tests.fixtures.cluster import detach, wait_until

pytestmark = [pytest.mark.posix, pytest.mark.slow]

APPEND = os.O_WRONLY | os.O_APPEND


@pytest.fixture
def logs(new_mount):
    """One file, as two devices see it."""
    first = new_mount()
    (first / "log").write_bytes(b"start\n")
    return first / "log", new_mount(of=first) / "log"


def test_synchronous_writes_to_new_files_survive_a_kill_of_the_mount(new_mount, cluster):
    mount = new_mount()
    kinds = {"sync": os.O_WRONLY | os.O_SYNC, "dsync": os.O_WRONLY | os.O_DSYNC, "append": APPEND | os.O_SYNC}
    fds = [os.open(mount / name, flags | os.O_CREAT) for name, flags in kinds.items()]
    for fd in fds:
        os.write(fd, b"precious")
    mount.kill()
    for fd in fds:
        with contextlib.suppress(OSError):  # the mount is gone
            os.close(fd)
    detach(mount.path)
    mount = cluster.mount_again(mount)
    assert {name: (mount / name).read_bytes() for name in kinds} == dict.fromkeys(kinds, b"precious")


def test_lines_that_cross_pages_stay_whole_while_two_devices_append(logs):
    """Both write until each has taken the file from the other one several times."""
    turns, counts = [0], {}

    def append(path, mark):
        with path.open("ab", buffering=0) as log:
            for count in range(1, 20_000):
                log.write(mark * 5000 + b"\n")
                counts[mark] = count
                if turns[-1] != mark:
                    turns.append(mark)
                if len(turns) > 20:
                    return

    with ThreadPoolExecutor() as pool:
        list(pool.map(append, logs, (b"a", b"b")))
    assert len(turns) > 3, "the devices did not take turns"
    for path in logs:
        lines = path.read_bytes().splitlines()[1:]
        assert {(bytes(set(line)), len(line)) for line in lines} == {(b"a", 5000), (b"b", 5000)}
        assert len(lines) == sum(counts.values())


def has_read_all(reader, expected: bytes) -> bool:
    """An open file may lag behind another device, but it never has other bytes."""
    found = os.pread(reader.fileno(), 1 << 20, 0)
    assert found == expected[: len(found)]
    return found == expected


def test_a_reader_finds_an_append_behind_that_of_another_device(logs):
    here, there = logs
    expected = b"start\n"
    with here.open("ab", buffering=0) as log, here.open("rb", buffering=0) as reader:
        for size in (10, 10_000, 10):
            with there.open("ab") as other:
                other.write(b"b" * size)
            expected += b"b" * size
            for (
                mark
            ) in b"0123456789":  # the kernel's size stays outdated, long after the other device's change
                log.write(bytes([mark]) * size)
                expected += bytes([mark]) * size
            wait_until(partial(has_read_all, reader, expected), 30, "the reader has all appends")
    assert here.read_bytes() == there.read_bytes() == expected
