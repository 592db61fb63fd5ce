"""Finds the drives below a folder. File systems on one drive are lost together, although each has its own free space.

Partitions, logical volumes, encrypted devices, RAID arrays and btrfs are followed through sysfs. A ZFS pool, a virtual
disk, a loop device and any other file system each count as one drive.
"""

import contextlib
import os
import re
from pathlib import Path
from typing import Final

from cloudverge_host import strictpath
from cloudverge_host.mounts import mounted_at

SYSFS: Final = Path("/sys")
# The drivers of virtio, Xen, images, network block devices, Ceph and ZFS volumes.
_VIRTUAL_NAME: Final = re.compile(r"x?vd[a-z]+|(loop|nbd|rbd|zd)\d+")
# A hypervisor that imitates SCSI, SATA or NVMe shows in the vendor or the model.
_VIRTUAL_MODEL: Final = re.compile(rb"virtual|qemu|vmware|vbox|google|amazon|nvme_card", re.IGNORECASE)


def drives_of(path: Path) -> frozenset[str]:
    """Names such as ``sda``, which are valid until the next boot. Raises OSError if the path is missing."""
    number = _number(path.stat().st_dev)
    if drives := _below(SYSFS / "dev/block" / number):
        return drives
    real = path.resolve()
    there = next(filter(None, map(mounted_at, (real, *real.parents))), None)
    if there is not None and there.kind == "zfs":
        return frozenset({f"zfs {there.source.partition('/')[0]}"})
    if there is not None and there.kind == "btrfs":  # each subvolume has a number that is no block device
        return _of_btrfs(there.source) or frozenset({there.device})
    return frozenset({number})


def virtual_warning(path: Path) -> str:
    """A warning if a drive of this path is known to be virtual, or "". Nothing shows which real disk holds that."""
    if not any(map(_is_virtual, drives_of(path))):
        return ""
    return (
        f"warning: {path} is on a virtual disk. It may share one real disk with the cluster's other disks, and is "
        "then lost with them: check where the host stores it"
    )


def _is_virtual(drive: str) -> bool:
    for name in ("vendor", "model"):
        with contextlib.suppress(OSError):
            if _VIRTUAL_MODEL.search((SYSFS / "block" / drive / "device" / name).read_bytes()):
                return True
    return bool(_VIRTUAL_NAME.fullmatch(drive))


def _number(device: int) -> str:
    return f"{os.major(device)}:{os.minor(device)}"


def _below(device: Path) -> frozenset[str]:
    """The drives of a block device in sysfs; none if it is not there."""
    with contextlib.suppress(OSError):
        device = device.resolve(strict=True)
        if strictpath.exists(device / "partition"):
            device = device.parent
        parts = [_below(each) for each in strictpath.glob(device, "slaves/*")]
        return frozenset[str]().union(*parts) or frozenset({device.name})
    return frozenset()


def _of_btrfs(source: str) -> frozenset[str]:
    """The mount table names only one device of the file system. sysfs lists all of them."""
    name = os.path.basename(os.path.realpath(source))
    with contextlib.suppress(OSError):
        for devices in strictpath.glob(SYSFS, "fs/btrfs/*/devices"):
            if strictpath.exists(devices / name):
                return frozenset[str]().union(*map(_below, devices.iterdir()))
    return frozenset()
