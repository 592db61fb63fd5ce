"""``umount.fuse.cloudverge``: the helper that umount(8) calls. It gives the mount time to upload its changes.

    MOUNTPOINT [-flnrv] [-N namespace] [-t type]

At a shutdown, systemd stops the network as soon as umount(8) returns, and kills it after 90 seconds. So this waits
for less than that, and unmounts in any case: what is not uploaded stays on this machine, for the next mount.
"""

import argparse
import contextlib
import os
import subprocess
import sys
import time
from pathlib import Path
from typing import Final, NoReturn

from cloudverge_cli.commands.cvumount import PAUSE_S, TRIES, ends_within
from cloudverge_cli.commands.terminal import clean
from cloudverge_cli.commands.vaultclosing import close_vaults_in
from cloudverge_mount.process.controlclient import ask
from cloudverge_mount.process.runningmounts import MountRecord, mount_at, with_shares
from cloudverge_protocol.errors import CloudVergeError

UPLOAD_WITHIN_S: Final = 60.0
ANSWER_WITHIN_S: Final = 10.0
END_WITHIN_S: Final = 5.0  # it goes on while a bind mount or a container still has the file system


def upload(record: MountRecord) -> bool:
    """Wait until a mount and its shares have uploaded everything. Returns whether they have done so in time."""
    give_up_at, left = time.monotonic() + UPLOAD_WITHIN_S, with_shares([record])
    for each in list(left):
        with contextlib.suppress(CloudVergeError):
            answers = ask(each, "sync", ANSWER_WITHIN_S)
            if time.monotonic() < give_up_at and all(time.monotonic() < give_up_at for _ in answers):
                left.remove(each)
    return not left


def _unmount(arguments: list[str]) -> int:
    """The exit code of umount(8). Tries several times, because a program may use the mount for a moment only."""
    command = ["umount", "-i", "--no-canonicalize", *arguments]
    for _ in range(TRIES - 1):
        if subprocess.run(command, stderr=subprocess.DEVNULL, check=False).returncode == 0:
            return 0
        time.sleep(PAUSE_S)
    return subprocess.run(command, check=False).returncode


def main() -> NoReturn:
    """Entry point of ``umount.fuse.cloudverge``."""
    parser = argparse.ArgumentParser(prog="umount.fuse.cloudverge", add_help=False)
    parser.add_argument("mountpoint")
    parser.add_argument("-f", "-l", dest="is_urgent", action="store_true")
    parser.add_argument("-N", dest="namespace")
    given, _ = parser.parse_known_args()
    record = None if given.is_urgent or given.namespace else mount_at(Path(os.path.abspath(given.mountpoint)))
    if not given.namespace:
        try:
            close_vaults_in(Path(os.path.abspath(given.mountpoint)), force=given.is_urgent)
        except CloudVergeError as error:  # the vault keeps the mount busy, so the unmount fails, too
            print(f"umount: {clean(error.message)}", file=sys.stderr)
    is_uploaded = record is None or upload(record)
    code = _unmount(sys.argv[1:])
    if record is not None and not record.share_of and code == 0:
        ends_within(record, END_WITHIN_S)
    if not is_uploaded and code == 0:
        print(
            f"umount: {given.mountpoint} is unmounted, but some changes may not be uploaded: the next mount sends them",
            file=sys.stderr,
        )
    sys.exit(code)
