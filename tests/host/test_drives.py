"""File systems on one drive are recognized, in a sysfs that the tests build as the kernel lays it out."""

import os
from pathlib import Path

import pytest

from cloudverge_host import drives
from cloudverge_host.drives import drives_of
from cloudverge_host.mounts import MountedThere

# Each block device, with those that it is built on.
DEVICES = {
    "sda": (),
    "sda/sda1": (),
    "sda/sda2": (),
    "nvme0n1": (),
    "nvme0n1/nvme0n1p1": (),
    "dm-0": ("sda/sda2",),  # encrypted
    "dm-1": ("dm-0",),  # a logical volume in it
    "md0": ("sda/sda1", "nvme0n1/nvme0n1p1"),
    "md0/md0p1": (),
}


def link(folder, target, name=""):
    folder.mkdir(parents=True, exist_ok=True)
    (folder / (name or target.name)).symlink_to(target)


@pytest.fixture
def sysfs(tmp_path, monkeypatch):
    root = tmp_path / "sys"
    for name, parts in DEVICES.items():
        (device := root / "devices" / name).mkdir(parents=True)
        if "/" in name:
            (device / "partition").write_text("1\n")
        for part in parts:
            link(device / "slaves", root / "devices" / part)
    monkeypatch.setattr(drives, "SYSFS", root)
    return root


@pytest.mark.parametrize(
    ("device", "expected"),
    [
        ("sda", {"sda"}),
        ("sda/sda1", {"sda"}),
        ("dm-1", {"sda"}),
        ("nvme0n1/nvme0n1p1", {"nvme0n1"}),
        ("md0/md0p1", {"sda", "nvme0n1"}),
    ],
)
def test_partitions_volumes_and_arrays_lead_to_their_drives(sysfs, tmp_path, device, expected):
    number = tmp_path.stat().st_dev
    link(sysfs / "dev/block", sysfs / "devices" / device, f"{os.major(number)}:{os.minor(number)}")
    assert drives_of(tmp_path) == expected


@pytest.mark.parametrize(
    ("kind", "source", "expected"),
    [
        ("btrfs", "/dev/sda2", {"sda", "nvme0n1"}),
        ("btrfs", "/dev/unknown", {"0:35"}),
        ("zfs", "tank/files/more", {"zfs tank"}),
    ],
)
def test_a_subvolume_or_dataset_is_on_the_drives_of_its_pool(
    sysfs, tmp_path, monkeypatch, kind, source, expected
):
    for member in ("sda/sda2", "nvme0n1"):
        link(sysfs / "fs/btrfs/uuid/devices", sysfs / "devices" / member)
    monkeypatch.setattr(drives, "mounted_at", {tmp_path: MountedThere("0:35", kind, source)}.get)
    (tmp_path / "subvolume").mkdir()
    assert drives_of(tmp_path / "subvolume") == expected


def test_file_systems_without_a_block_device_are_apart():
    assert not drives_of(Path("/proc")) & drives_of(Path("/sys"))
    assert drives_of(Path("/proc")) == drives_of(Path("/proc/self"))


@pytest.mark.parametrize(
    ("drive", "vendor", "model", "warns"),
    [
        ("vdb", "0x1af4", "", True),
        ("xvdf", "", "", True),
        ("loop3", "", "", True),
        ("sdb", "QEMU    ", "QEMU HARDDISK", True),
        ("sdb", "Msft    ", "Virtual Disk", True),
        ("sdb", "ATA     ", "VBOX HARDDISK", True),
        ("sdb", "ATA     ", "WDC WD40EFRX-68N", False),
        ("nvme0n1", "", "Samsung SSD 980 1TB", False),
    ],
)
def test_only_a_virtual_disk_gets_a_warning(sysfs, tmp_path, drive, vendor, model, warns):
    (device := sysfs / "block" / drive / "device").mkdir(parents=True)
    (device / "vendor").write_text(vendor)
    (device / "model").write_text(model)
    number = tmp_path.stat().st_dev
    link(sysfs / "dev/block", device.parent, f"{os.major(number)}:{os.minor(number)}")
    assert ("may share one real disk" in drives.virtual_warning(tmp_path)) == warns
