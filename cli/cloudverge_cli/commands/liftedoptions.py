"""Finds the options ``suid`` and ``dev``, which mount(8) does not pass on to its helper.

To mount(8) they are the defaults. Here they are not: a space has files that other people have written, so an entry
without these words must not honour their setuid bits. So the helper looks where mount(8) has found its options: in
fstab, and on its command line.
"""

import argparse
import os
import subprocess
from collections.abc import Sequence
from pathlib import Path
from typing import Final

LIFTED: Final = ("suid", "dev")
FINDMNT_WITHIN_S: Final = 10.0


def parse_mount_command(arguments: Sequence[str]) -> argparse.Namespace:
    """The ``options`` and the ``fstab`` on a command line of mount(8). Pure."""
    parser = argparse.ArgumentParser(add_help=False, exit_on_error=False)
    parser.add_argument("-o", "--options", action="append", default=[])
    parser.add_argument("-T", "--fstab")
    for name in "tOLUN":  # their values must not be taken for options
        parser.add_argument(f"-{name}")
    for name in "acfFilnrsvw":  # they can precede an o, as in -vo
        parser.add_argument(f"-{name}", action="store_true")
    try:
        return parser.parse_known_args(arguments)[0]
    except argparse.ArgumentError:
        return parser.parse_args([])


def lifted_options(device: str, mountpoint: str) -> list[str]:
    """Those of LIFTED that root has asked mount(8) for. A later ``nosuid`` or ``nodev`` reaches the helper itself."""
    if os.getuid() != 0:
        return []
    try:
        name, *arguments = os.fsdecode(Path(f"/proc/{os.getppid()}/cmdline").read_bytes()).split("\0")
    except OSError:
        return []
    if Path(name).name != "mount":
        return []
    command = parse_mount_command(arguments)
    words = ",".join((_in_fstab(device, mountpoint, command.fstab), *command.options)).split(",")
    return [word for word in LIFTED if word in words]


def _in_fstab(device: str, mountpoint: str, fstab: str | None) -> str:
    """The options of this entry, or nothing."""
    command = ["findmnt", "--fstab", "--first-only", "--noheadings", "--raw", "--output", "OPTIONS"]
    command += [
        f"--source={device}",
        f"--mountpoint={mountpoint}",
        *([f"--tab-file={fstab}"] if fstab else []),
    ]
    try:
        done = subprocess.run(command, capture_output=True, timeout=FINDMNT_WITHIN_S, check=False)
    except OSError, subprocess.TimeoutExpired:
        return ""
    return os.fsdecode(done.stdout).strip()
