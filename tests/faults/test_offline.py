"""Working on while the servers are away: saving is quick and safe here, and all is on the servers afterwards."""

import os
import sqlite3
import subprocess
import time
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from pathlib import Path

from tests.fixtures.cluster import Cluster, Mount, detach, try_program, wait_until

KNOWN_WITHIN_S = 15.0
AT_ONCE_S = 2.0
SLOWEST_S = 15.0  # an upload gives up after 20 s


def at_once(store: Callable[[bytes], object], *texts: bytes) -> None:
    """A wait for the servers would delay each of these calls, and a busy disk only some."""
    took_s = []
    for text in texts:
        started = time.monotonic()
        store(text)
        took_s.append(time.monotonic() - started)
    assert min(took_s) < AT_ONCE_S, took_s
    assert max(took_s) < SLOWEST_S, took_s


def leave(cluster: Cluster, mounts: list[Mount]) -> None:
    """The servers are gone, and the mounts have noticed. Locks would wait while auth answers (I31)."""
    for name in ("auth", "metaserver-1", *cluster.chunkservers()):
        cluster.kill(name)
    for mount in mounts:
        wait_until(
            lambda of=mount: of.status()["is_away"], KNOWN_WITHIN_S, "the mount knows that it is offline"
        )


def save(path: Path, text: bytes) -> None:
    """As editors do: a new file, on the disk, put in the place of the old one."""
    scratch = path.with_name(path.name + ".new")
    with scratch.open("wb") as file:
        file.write(text)
        file.flush()
        os.fsync(file.fileno())
    scratch.rename(path)


def commit(repository: Path) -> None:
    for words in (
        ["add", "."],
        ["-c", "user.name=A", "-c", "user.email=a@example.org", "commit", "-qm", "x"],
    ):
        subprocess.run(["git", "-c", "core.fsync=all", "-C", repository, *words], check=True, timeout=30)


def insert(database: Path, row: int) -> None:
    with sqlite3.connect(database) as connection:
        connection.execute("create table if not exists rows (number)")
        connection.execute("insert into rows values (?)", (row,))
    connection.close()


def prepare(mount: Mount) -> None:
    save(mount / "text", b"old")
    insert(mount / "database", 1)
    subprocess.run(["git", "init", "-q", mount / "repository"], check=True)
    mount.sync()


def work(mount: Mount) -> int:
    """Save in every way that programs do; the descriptor of a file that is still open."""
    at_once(partial(save, mount / "text"), b"first", b"second", b"third")
    (mount / "repository" / "file").write_bytes(b"content")
    commit(mount / "repository")
    insert(mount / "database", 2)
    descriptor = os.open(mount / "open", os.O_RDWR | os.O_CREAT | os.O_SYNC)
    at_once(partial(os.write, descriptor), b"never", b" ", b"closed")
    return descriptor


def check(mount: Mount) -> None:
    assert (mount / "text").read_bytes() == b"third"
    assert (mount / "open").read_bytes() == b"never closed"
    subprocess.run(["git", "-C", mount / "repository", "fsck", "--strict"], check=True)
    with sqlite3.connect(mount / "database") as connection:
        assert connection.execute("select * from rows").fetchall() == [(1,), (2,)]
    connection.close()
    assert mount.status()["degraded"] == []


def test_what_was_saved_without_servers_outlives_a_kill_and_is_sent_by_the_next_mount(cluster):
    mounts = [cluster.mount("-o", f"fuse={binding}") for binding in ("pyfuse3", "direct")]
    for mount in mounts:
        prepare(mount)
    leave(cluster, mounts)
    for mount in mounts:
        descriptor = work(mount)
        status = mount.status()
        assert status["pending_files"] >= 4
        assert "only on this device" in status["degraded"][0]
        assert try_program("cv", "sync", mount.path).returncode != 0
        mount.kill()
        with suppress(OSError):
            os.close(descriptor)
        detach(mount.path)
    cluster.up()
    for mount in mounts:
        again = cluster.mount_again(mount)
        again.sync()
        check(cluster.remount_cold(again))
