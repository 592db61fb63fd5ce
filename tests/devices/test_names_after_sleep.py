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
