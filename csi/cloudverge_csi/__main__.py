"""``cloudverge-csi``: serves on a socket in the folder that the kubelet watches for plugins.

It may be killed at any time: the mounts are other processes, and the kubelet repeats its calls.
"""

import argparse
import os
import signal
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Final
from urllib.parse import quote

import grpc

from cloudverge_cli.commands.manifests import DRIVER
from cloudverge_csi.services import handlers
from cloudverge_host.files import make_folder
from cloudverge_host.locks import take_lock
from cloudverge_mount.process import logs

CALLS_AT_ONCE: Final = 64  # each volume can keep one waiting while the servers are away


def serve(kubelet: Path, root: Path) -> None:
    """Serve until the process is ended. Raises OSError, and RuntimeError if the socket cannot be made."""
    os.umask(0o077)  # whoever can use the socket can mount anywhere
    make_folder(root)
    if take_lock(root / "lock") is None:
        sys.exit(f"cloudverge-csi: another driver uses {root}")
    endpoint = kubelet / "plugins_registry" / f"{DRIVER}.sock"
    make_folder(endpoint.parent)
    endpoint.unlink(missing_ok=True)  # the kubelet registers a plugin when its socket appears
    server = grpc.server(ThreadPoolExecutor(CALLS_AT_ONCE), handlers(root, endpoint))
    server.add_insecure_port(f"unix:{quote(str(endpoint))}")
    server.start()
    server.wait_for_termination()


def main() -> None:
    """The program."""
    parser = argparse.ArgumentParser(
        "cloudverge-csi",
        description="Mounts CloudVerge volumes for the kubelet of this node.",
        formatter_class=argparse.ArgumentDefaultsHelpFormatter,
    )
    parser.add_argument("--kubelet-dir", default="/var/lib/kubelet", help="the root folder of the kubelet")
    parser.add_argument(
        "--state-dir", default="/var/lib/cloudverge-csi", help="for caches and unsent changes"
    )
    given = parser.parse_args()
    if os.geteuid() != 0:
        sys.exit("cloudverge-csi: only root can mount for pods")
    logs.set_up()
    signal.signal(signal.SIGINT, signal.SIG_DFL)
    try:
        serve(Path(given.kubelet_dir).resolve(), Path(given.state_dir).resolve())
    except (OSError, RuntimeError) as error:
        sys.exit(f"cloudverge-csi: {error}")


if __name__ == "__main__":
    main()
