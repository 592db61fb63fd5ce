"""A disk that is mounted directly at the folder of a chunkserver. A set of paths stands in for the mount table."""

import shutil

import pytest

from cloudverge_host import datadisks
from cloudverge_host.datadisks import lacks_disk, note_disk


class Disk:
    """It has been mounted over an older copy of its contents, and its chunkserver has started once."""

    def __init__(self, home, mounted):
        self.home, self._mounted, self.away = home, mounted, home.with_name("away")
        for each in (self.home, self.away):
            each.mkdir()
            (each / "uuid").write_text("the same")
        note_disk(home)
        self.plug_or_unplug()
        note_disk(home)

    def plug_or_unplug(self):
        hidden = self.home.rename(self.home.with_name("hidden"))
        self.away.rename(self.home)
        hidden.rename(self.away)
        self._mounted ^= {self.home}


@pytest.fixture
def disk(folder, monkeypatch):
    mounted = set()
    monkeypatch.setattr(datadisks, "mounted_at", lambda path: path if path in mounted else None)
    return Disk(folder.home_of("chunkserver-1"), mounted)


def test_an_older_copy_below_a_disk_is_not_taken_for_it(disk):
    assert not lacks_disk(disk.home)
    disk.plug_or_unplug()
    note_disk(disk.home)
    assert lacks_disk(disk.home)
    shutil.rmtree(disk.home)
    assert lacks_disk(disk.home)


def test_a_new_empty_disk_can_replace_it(disk):
    shutil.rmtree(disk.home)
    disk.home.mkdir()
    assert not lacks_disk(disk.home)


def test_a_copy_of_the_whole_cluster_starts_with_plain_folders(disk, folder, tmp_path_factory):
    home = shutil.copytree(folder.root, tmp_path_factory.mktemp("moved") / "cluster") / disk.home.name
    assert not lacks_disk(home)
    note_disk(home)
    shutil.rmtree(home)
    assert not lacks_disk(home)


def test_a_folder_that_was_never_a_mountpoint_can_be_empty_or_missing(folder):
    home = folder.home_of("chunkserver-2")
    assert not lacks_disk(home)
    home.mkdir()
    note_disk(home)
    assert not lacks_disk(home)
