"""``mount.fuse.cloudverge``: the helper that mount(8) calls, so that ``mount -t fuse.cloudverge`` and fstab work.

    DEVICE MOUNTPOINT [-sfnv] [-N namespace] [-o OPTIONS]

A device names a cluster and, after the last ``#``, a space: ``/srv/cluster#photos`` (a cluster folder of this
machine), ``https://files.example.org#photos`` (an auth server), ``cloudverge`` or ``none`` (the default cluster).
The mount table shows the device as given, so that ``mount -a`` recognizes a mounted entry. An entry mounts one space,
because umount(8) knows only one mountpoint.

``mount -o remount,...`` calls this helper, too, with all options that apply afterwards. The kernel can change ro, suid,
dev and exec of a mountpoint without the process of the mount.
"""

import argparse
import sys
from pathlib import Path
from typing import Final, NoReturn

from cloudverge_cli.commands.cvmount import run
from cloudverge_cli.commands.liftedoptions import lifted_options
from cloudverge_cli.commands.mountrequest import MountRequest
from cloudverge_host.mounts import mounted_at
from cloudverge_mount.kernel import device
from cloudverge_mount.kernel.device import Cannot
from cloudverge_mount.kernel.mounttable import resolve_mountpoint
from cloudverge_protocol.errors import CloudVergeError, Code, Refused
from cloudverge_protocol.terminaltext import clean_lines

MOUNT_FAILED: Final = 32  # an exit code of mount(8)
DEFAULT_DEVICES: Final = ("cloudverge", "none", "")


def split_device(device: str) -> dict[str, str]:
    """The mount options that a device name stands for. Pure; raises Refused."""
    where, _, space = device.partition("#")
    named = {"space": space} if space else {}
    if where in DEFAULT_DEVICES:
        return named
    if where.startswith("/"):
        return named | {"cluster": where}
    if where.startswith(("http://", "https://")):
        return named | {"server": where}
    raise Refused(
        Code.INVALID,
        f"unknown device {device!r}: write cloudverge, the folder of a cluster, or https://SERVER",
    )


def parse_arguments(argv: list[str]) -> argparse.Namespace:
    """The arguments of mount(8)."""
    parser = argparse.ArgumentParser(prog="mount.fuse.cloudverge", add_help=False)
    parser.add_argument("device")
    parser.add_argument("mountpoint")
    parser.add_argument("-s", "-n", "-v", dest="ignored", action="store_true")
    parser.add_argument("-f", dest="fake", action="store_true")
    parser.add_argument("-N", dest="namespace")
    parser.add_argument("-t", dest="kind")
    parser.add_argument("-o", dest="options", action="append", default=[])
    return parser.parse_args(argv)


def request_of(given: argparse.Namespace) -> MountRequest:
    """The request to ``cvmount`` with the same meaning."""
    options = [f"{name}={value}" for name, value in split_device(given.device).items()]
    options += [*given.options, f"fsname={given.device}", "noshared"]
    return MountRequest(Path(given.mountpoint), options=tuple(options))


def remount(mountpoint: Path, words: list[str]) -> None:
    """Change the options of a mountpoint. Raises Refused."""
    there = mounted_at(mountpoint)
    if there is not None and there.read_only and "ro" not in words:
        raise Refused(
            Code.NOT_SUPPORTED,
            f"{mountpoint} was mounted with -o ro: unmount it, then mount it again without ro",
        )
    try:
        device.remount(mountpoint, words)
    except Cannot as error:
        raise Refused(Code.NOT_PERMITTED, f"{mountpoint} cannot be remounted: {error}") from None


def main() -> NoReturn:
    """Entry point of ``mount.fuse.cloudverge``."""
    try:
        given = parse_arguments(sys.argv[1:])
        words = ",".join(given.options).split(",")
        if given.fake:
            pass
        elif "remount" in words:
            remount(resolve_mountpoint(Path(given.mountpoint)), words)
        else:
            given.options[:0] = lifted_options(given.device, given.mountpoint)
            run(request_of(given))
    except CloudVergeError as error:
        print(f"mount.fuse.cloudverge: {clean_lines(error.message)}", file=sys.stderr)
        sys.exit(MOUNT_FAILED)
    sys.exit(0)


if __name__ == "__main__":
    main()
