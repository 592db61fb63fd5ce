"""The last release gave chunk ids out again after a rollback. Its backups, or its cluster, can have wrong bytes."""

import os
import shutil
import subprocess

import pytest

from tests.offsite.backups import MIB, Site, save
from tests.releases.installed import Device, install

pytestmark = pytest.mark.timeout(600)

DAYS = {name: os.urandom(MIB) for name in ("monday", "tuesday")}


class Released:
    """A stopped cluster of that release with a target, and an image of it."""

    def __init__(self, cluster, release):
        self.cluster, self.site, self._image = cluster, Site(cluster), cluster.new_path("image")
        self._device = Device(cluster.new_path("old"), release)
        self._device.environment["CLOUDVERGE_WEB"] = "0"
        self.cv("up", "--chunkservers", 2)
        self.cv("offsite", "set", self.site.target, "--key-file", self.site.key)
        self.cv("down", "--force")
        subprocess.run(["cp", "-a", cluster.home, self._image], check=True)

    def cv(self, *words):
        return self._device.cv(*words, "--dir", self.cluster.home)

    def work(self, day, *, backs_up=True):
        self.cv("up", "--chunkservers", 2)
        options = "--cluster", self.cluster.home, "--cache-dir", self.cluster.new_path("cache")
        with self._device.mounted(*options) as cloud:
            save(cloud / "file", DAYS[day])
        if backs_up:
            self.cv("offsite", "run")
        self.cv("down", "--force")

    def roll_back(self):
        shutil.rmtree(self.cluster.home)
        self._image.rename(self.cluster.home)

    def export(self, *options):
        """Whether it has succeeded, and the day whose bytes the file has."""
        to, done = self.site.try_export(*options)
        found = [path.read_bytes() for path in to.glob("*/file")]
        return not done.returncode, next((day for day in DAYS if DAYS[day] in found), None)


@pytest.fixture(scope="module")
def release(tmp_path_factory):
    return install("df46313", tmp_path_factory.mktemp("release"))


@pytest.fixture
def old(make_cluster, release):
    return Released(make_cluster(2, 2), release)


def test_a_wrong_backup_is_named_and_no_later_one_takes_its_objects(old):
    old.work("monday")
    old.roll_back()
    old.work("tuesday")
    monday, tuesday = (row["name"] for row in old.site.listed())
    assert f"the backup {tuesday} has the bytes of other files" in old.site.refusal("check", "--all")
    assert (old.export("--at", monday), old.export("--at", tuesday)) == ((True, "monday"), (False, None))

    old.cluster.up()
    for name in old.cluster.chunkservers():
        old.cluster.kill(name)
    assert "is incomplete" in old.site.refusal("run")
    _, wrong, unread = old.site.listed()
    assert (wrong["is_complete"], wrong["has_wrong_contents"]) == (False, True)
    assert old.export("--at", unread["name"]) == (False, None)

    old.cluster.up()
    assert old.site.run()["is_complete"]
    assert old.export() == old.export("--at", tuesday) == (True, "tuesday")


def test_a_backup_that_differs_from_the_cluster_is_named_and_keeps_its_bytes(old):
    old.work("monday")
    old.roll_back()
    old.work("tuesday", backs_up=False)
    old.cv("restore-backup", *old.site.source, "--yes")  # it keeps the replicas of Tuesday
    old.cv("down", "--force")
    old.cluster.up()
    (monday,) = (row["name"] for row in old.site.listed())
    old.site.set("--take-over", "--keep", "last=1,daily=0,weekly=0,monthly=0")
    for verb in ("run", "check"):
        assert "It is not known which are right" in old.site.refusal(verb)
    assert old.site.run()["is_complete"]
    assert [row["has_disputed_contents"] for row in old.site.listed()] == [True, False]
    assert (old.export("--at", monday), old.export()) == ((False, "monday"), (True, "tuesday"))


def test_the_newest_backup_is_chosen_after_an_upgrade_was_rolled_back(old):
    old.work("monday", backs_up=False)
    old.cluster.up()
    old.site.run()
    old.cluster.down()
    old.roll_back()
    old.work("tuesday")
    assert old.export() != (True, "monday")
    assert old.site.listed() == sorted(old.site.listed(), key=lambda row: row["taken_at"])
