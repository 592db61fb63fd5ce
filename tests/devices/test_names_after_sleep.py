"""A device that has slept gets no recall, so it must tell its kernel of the names that others have changed."""

import os
import signal

from tests.fixtures.cluster import SHORT_LEASE, wait_until


def test_a_device_that_has_slept_sees_what_another_one_has_renamed(make_cluster):
    cluster = make_cluster(1, 1, SHORT_LEASE)
    cluster.up()
    # The kernel of a device that is alone caches names for an hour. With the option, they expire one by one.
    sleepers = [cluster.mount(), cluster.mount("-o", "innermounts")]
    for sleeper in sleepers:
        (sleeper / "work/deep").mkdir(parents=True)
        (sleeper / "work/deep/notes").write_text("old")
        sleeper.sync()
        assert (sleeper / "work/deep/notes").read_text() == "old"
    try:
        for sleeper in sleepers:
            os.kill(sleeper.pid, signal.SIGSTOP)
            other = cluster.mount(user=sleeper.user)
            (other / "work/deep/notes").rename(other / "work/deep/notes.bak")
            (other / "work/deep/notes").write_text("new")
            other.umount()
    finally:
        for sleeper in sleepers:
            os.kill(sleeper.pid, signal.SIGCONT)
    for notes in (sleeper / "work/deep/notes" for sleeper in sleepers):
        wait_until(lambda: notes.read_text() == "new", 20, "the name leads to the new file")  # noqa: B023


def test_a_device_that_wakes_up_sees_what_another_one_goes_on_renaming(make_cluster):
    cluster = make_cluster(1, 1, SHORT_LEASE)
    cluster.up()
    sleeper = cluster.mount()
    # The names of the later folders expire first, which takes a while.
    for folder, count in {"work": 50, "a": 3000, "b": 3000, "c": 3000}.items():
        (sleeper / folder).mkdir()
        for number in range(count):
            os.mknod(sleeper / f"{folder}/{number}")
    sleeper.sync()
    os.kill(sleeper.pid, signal.SIGSTOP)
    try:
        other = cluster.mount(user=sleeper.user)
        (other / "work/first").touch()
        other.sync()
    finally:
        os.kill(sleeper.pid, signal.SIGCONT)
    folder = os.open(other / "work", os.O_RDONLY)
    try:
        for number in range(50):
            (other / f"work/{number}").rename(other / f"work/new-{number}")
            os.fsync(folder)
    finally:
        os.close(folder)
    old = [sleeper / f"work/{number}" for number in range(50)]
    wait_until(lambda: not any(path.exists() for path in old), 20, "the old names are gone")
