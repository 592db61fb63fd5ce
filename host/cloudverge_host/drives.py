"""Finds the drives below a folder. File systems on one drive are lost together, although each has its own free space.

Partitions, logical volumes, encrypted devices, RAID arrays and btrfs are followed through sysfs. A ZFS pool, a virtual
disk, a loop device and any other file system each count as one drive.
"""

import contextlib
import os
from pathlib import Path
from typing import Final

from cloudverge_host.mounts import mounted_at

SYSFS: Final = Path("/sys")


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


def _number(device: int) -> str:
    return f"{os.major(device)}:{os.minor(device)}"


def _below(device: Path) -> frozenset[str]:
    """The drives of a block device in sysfs; none if it is not there."""
    with contextlib.suppress(OSError):
        device = device.resolve(strict=True)
        if (device / "partition").exists():
            device = device.parent
        parts = [_below(each) for each in device.glob("slaves/*")]
        return frozenset[str]().union(*parts) or frozenset({device.name})
    return frozenset()


def _of_btrfs(source: str) -> frozenset[str]:
    """The mount table names only one device of the file system. sysfs lists all of them."""
    name = os.path.basename(os.path.realpath(source))
    with contextlib.suppress(OSError):
        for devices in SYSFS.glob("fs/btrfs/*/devices"):
            if (devices / name).exists():
                return frozenset[str]().union(*map(_below, devices.iterdir()))
    return frozenset()
