"""A cluster loses its database and is restored from a backup, while mounts use it."""

import contextlib
import os
import shutil
import threading
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path

import pytest

from cloudverge_embedded.processes import working_in
from tests.fixtures.cluster import Cluster, Mount, program, try_program, wait_until

AWAY_WITHIN_S = 15.0
BACK_WITHIN_S = 60.0
REPAIRED_WITHIN_S = 120.0
NUMBERS_BEFORE = 20
RANDOM = os.urandom(3_000_000)


class Numbering(threading.Thread):
    """A program that creates files with the names and contents 1, 2, ... and flushes each of them."""

    def __init__(self, folder: Path) -> None:
        super().__init__(daemon=True)
        self.folder, self.count, self.is_stopping = folder, 0, False
        folder.mkdir()
        self.start()

    def run(self) -> None:
        while not self.is_stopping:
            with (self.folder / str(self.count + 1)).open("wb") as file:
                file.write(b"%d" % (self.count + 1) * 1000)
                file.flush()
                os.fsync(file.fileno())
            self.count += 1

    def stop(self) -> None:
        self.is_stopping = True
        self.join(30)


def save(path: Path, content: bytes) -> None:
    path.write_bytes(content)
    descriptor = os.open(path, os.O_RDONLY)
    os.fsync(descriptor)
    os.close(descriptor)


@dataclass
class Story:
    """What has happened to the cluster. ``counts``: the number of files at the start and at the end of the backup."""

    cluster: Cluster
    mount: Mount
    counts: list[int] = field(default_factory=list)

    def back_up(self) -> Path:
        """Back up while a program writes."""
        numbering = Numbering(self.mount / "numbers")
        wait_until(lambda: numbering.count >= NUMBERS_BEFORE, 30, "some files exist")
        self.counts.append(numbering.count)
        said = program("cv", "backup", "--keep", "100", "--dir", self.cluster.home)
        self.counts.append(numbering.count + 1)  # one more may have been finished before it was counted
        wait_until(lambda: numbering.count > self.counts[1] + 5, 30, "more files exist")
        numbering.stop()
        return Path(said.split()[-1])

    def lose_database(self) -> None:
        """Delete the data of PostgreSQL, and wait until the mount has noticed."""
        self.cluster.kill("postgres")
        data = self.cluster.home / "postgres" / "data"
        wait_until(lambda: not working_in(data), what="the other processes of PostgreSQL have ended")
        shutil.rmtree(data)
        wait_until(
            lambda: self.mount.status()["is_away"], AWAY_WITHIN_S, "the mount knows that it is offline"
        )

    def restore(self, backup: Path) -> None:
        program("cv", "restore-backup", backup, "--dir", self.cluster.home, "--yes", within_s=120)
        self.cluster.up()
        wait_until(lambda: not self.mount.status()["is_away"], BACK_WITHIN_S, "the mount is online")
        wait_until(
            lambda: not (self.mount / "lost").exists(), BACK_WITHIN_S, "the mount has read everything again"
        )


@pytest.fixture(scope="module")
def story():
    cluster = Cluster()
    try:
        cluster.up()
        mount = cluster.mount()
        for name in ("changed", "deleted", "edited offline", "untouched"):
            save(mount / name, name.encode() + RANDOM)
        told = Story(cluster, mount)
        backup = told.back_up()
        save(mount / "changed", b"after the backup")
        (mount / "deleted").unlink()
        save(mount / "lost", b"after the backup" * 100_000)
        mount.sync()
        told.lose_database()
        save(mount / "edited offline", b"offline")
        (mount / "made offline").mkdir()
        save(mount / "made offline" / "new", b"offline" + RANDOM)
        told.restore(backup)
        yield told
    finally:
        cluster.close()


def test_a_backup_under_load_contains_every_file_up_to_one_moment(story):
    folder = story.mount / "numbers"
    numbers = sorted(int(name) for name in os.listdir(folder))
    assert numbers == list(range(1, len(numbers) + 1))
    assert story.counts[0] <= len(numbers) <= story.counts[1]
    wrong = {
        number: found[:20]
        for number in numbers
        if (found := (folder / str(number)).read_bytes()) != b"%d" % number * 1000
    }
    assert wrong in ({}, {numbers[-1]: b""}), "only the last file may be empty: it was not flushed yet"


def test_files_that_were_changed_or_deleted_since_are_as_they_were(story):
    for name in ("changed", "deleted", "untouched"):
        assert (story.mount / name).read_bytes() == name.encode() + RANDOM


def test_a_restored_backup_keeps_its_contents_for_as_long_as_it_was_made_for(story):
    assert "manual backup: up to" in program("cv", "backups", "--dir", story.cluster.home)
    query = """
        select extract(day from keeps_until - taken_at)::int from meta.backups
        where not automatic and open_chunks is null and finished_at > (select min(created_at) from meta.chunks)
    """
    assert [row[0] for row in story.cluster.sql(query)] == [100]


def test_what_was_saved_while_the_servers_were_away_is_not_lost(story):
    story.mount.sync()
    assert (story.mount / "made offline" / "new").read_bytes() == b"offline" + RANDOM
    versions = {path.read_bytes() for path in story.mount.path.glob("edited offline*")}
    assert b"offline" in versions
    [saved] = story.mount.cache.glob("recovery/*-last-copies")
    assert (saved / "changed").read_bytes() == b"after the backup"
    assert (saved / "lost").read_bytes() == b"after the backup" * 100_000
    assert not (saved / "untouched").exists()
    shutil.rmtree(saved)
    # A chunkserver that started late can lack bytes for a moment. The mount asks again.
    wait_until(lambda: story.mount.status()["degraded"] == [], BACK_WITHIN_S, "nothing is wrong")


def test_the_restored_metadata_is_right(story):
    story.mount.sync()

    def is_right() -> bool:
        return "everything is right" in try_program("cv", "fsck", "--dir", story.cluster.home).stdout

    wait_until(is_right, REPAIRED_WITHIN_S, "cv fsck finds no fault, and all copies exist again", every_s=2)


def test_new_files_never_show_old_bytes(story):
    """Chunks and inodes that were made after the backup keep their numbers for ever."""
    for number in range(20):
        save(story.mount / f"new{number}", b"%d new" % number * 10_000)
    story.mount.sync()
    cold = story.cluster.mount(user=story.mount.user)
    for mount in (story.mount, cold):
        for number in range(20):
            assert (mount / f"new{number}").read_bytes() == b"%d new" % number * 10_000
    cold.umount(within_s=30)


def back_up_as(cluster, mount, name):
    mount.sync()
    return program("cv", "backup", "--dir", cluster.home, "--to", cluster.folder / name).split()[-1]


def restore_and_see(cluster, mount, backup, wanted):
    def is_shown():
        with contextlib.suppress(OSError):
            return {path.name: path.read_bytes() for path in (mount / "b").iterdir()} == wanted

    program("cv", "restore-backup", backup, "--dir", cluster.home, "--yes", within_s=180)
    cluster.up()
    # Offline, the cache may show the same files.
    wait_until(lambda: not mount.status()["is_away"], BACK_WITHIN_S, "the mount is online")
    wait_until(is_shown, BACK_WITHIN_S, f"the mount shows {wanted}")
    mount.sync()


def test_a_mount_shows_a_folder_that_one_restore_has_taken_and_the_next_has_brought_back(make_cluster):
    cluster = make_cluster()
    cluster.up()
    mount = cluster.mount()

    back_up, restore = partial(back_up_as, cluster, mount), partial(restore_and_see, cluster, mount)
    save(mount / "a", b"first")
    without = back_up("without")
    (mount / "b").mkdir()
    for name in "xy":
        save(mount / "b" / name, b"saved")
    whole = back_up("whole")
    absent = cluster.mount(user=mount.user)
    assert len(list(absent.path.iterdir())) == 2
    program("cv", "down", "--force", "--dir", cluster.home, within_s=120)
    wait_until(lambda: mount.status()["is_away"], BACK_WITHIN_S, "the mount knows that it is offline")
    save(mount / "b" / "x", b"offline")
    wait_until(lambda: absent.status()["is_away"], BACK_WITHIN_S, "the other mount knows it, too")
    save(absent / "late", b"missed all restores")
    program("cvumount", "--force", absent.path)
    restore(without, {"x": b"offline"})
    (mount / "a").rename(mount / "renamed")
    mount.sync()
    restore(whole, {"x": b"saved", "y": b"saved"})
    wait_until(lambda: not (mount / "renamed").exists(), BACK_WITHIN_S, "the kernel has forgotten the name")
    assert (mount / "a").read_bytes() == b"first"

    # Each of these restores puts the counters further ahead of the clock, and of those in the oldest backup.
    restore(back_up("restored"), {"x": b"saved", "y": b"saved"})
    absent = cluster.mount_again(absent)
    absent.sync()
    assert (mount / "late").read_bytes() == b"missed all restores"
    program("cvumount", absent.path)
    save(mount / "with a new id", b"")
    mount.sync()
    assert sorted(os.listdir(mount / "b")) == ["x", "y"]  # offline, only a listed folder takes files
    counters = "select max(next_id), max(seq), max(lease_epoch), max(home_epoch) from meta.spaces"
    [before] = cluster.sql(counters)
    program("cv", "down", "--force", "--dir", cluster.home, within_s=120)
    wait_until(lambda: mount.status()["is_away"], BACK_WITHIN_S, "the mount knows that it is offline")
    save(mount / "b" / "new", b"unsent")
    restore(whole, {"x": b"saved", "y": b"saved", "new": b"unsent"})
    assert all(now > then for now, then in zip(cluster.sql(counters)[0], before, strict=True))
    assert (cluster.mount(user=mount.user) / "b" / "new").read_bytes() == b"unsent"
