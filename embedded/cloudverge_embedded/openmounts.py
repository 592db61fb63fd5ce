"""Finds the mounts that use a cluster, before ``cv down`` stops it."""

import time
from contextlib import suppress
from pathlib import Path
from typing import Final

import msgspec

from cloudverge_embedded.operatorclient import RunningCluster
from cloudverge_host.clusterfolder import Folder
from cloudverge_host.mounts import mounted_at
from cloudverge_protocol.errors import CloudVergeError, Code, Refused

ASK_WITHIN_S: Final = 5.0
UPLOADS_WITHIN_S: Final = 65.0  # a mount uploads for up to a minute before it ends
ASK_EVERY_S: Final = 0.25
SHOWN_MAX: Final = 20
WEB_SERVER: Final = "the web page"  # what its sessions have in place of a mountpoint


class OpenMount(msgspec.Struct, frozen=True):
    """One mount, on this machine or another one."""

    user: str
    device: str
    mountpoint: str

    def __str__(self) -> str:
        return f"{self.mountpoint or 'a mount'} of {self.user} on {self.device}"


def open_mounts(folder: Folder) -> list[OpenMount]:
    """The mounts that the metaservers know. If none answers, no mount can work.

    Raises Refused(BUSY) if the servers have another protocol version.
    """
    try:
        return RunningCluster(folder.root).metaserver(
            "GET", "mounts", list[OpenMount], timeout_s=ASK_WITHIN_S
        )
    except CloudVergeError as error:
        if error.code == Code.VERSION:
            raise Refused(
                Code.BUSY,
                f"the cluster in {folder.root} runs another version of CloudVerge, so its mounts cannot be listed: "
                "unmount them, and stop it with cv down --force",
            ) from None
        return []


def wait_for_local_mounts(folder: Folder) -> None:
    """At a shutdown, systemd stops the mounts of users and of fstab together with the cluster. Let them upload."""
    give_up_at = time.monotonic() + UPLOADS_WITHIN_S
    with suppress(Refused):
        local = {mount for mount in open_mounts(folder) if _is_mounted_here(mount)}
        while local and time.monotonic() < give_up_at:
            time.sleep(ASK_EVERY_S)
            local = set(filter(_is_mounted_here, local.intersection(open_mounts(folder))))


def _is_mounted_here(mount: OpenMount) -> bool:
    there = mounted_at(Path(mount.mountpoint))
    return there is not None and there.kind.startswith("fuse")


def check_unused(folder: Folder) -> None:
    """Raise Refused(BUSY) if a mount uses the cluster. The web server is a part of the cluster."""
    mounts = [mount for mount in open_mounts(folder) if mount.mountpoint != WEB_SERVER]
    if not mounts:
        return
    more = [f"and {len(mounts) - SHOWN_MAX} more"] if len(mounts) > SHOWN_MAX else []
    raise Refused(
        Code.BUSY,
        "\n  ".join([f"the cluster in {folder.root} is in use:", *map(str, mounts[:SHOWN_MAX]), *more])
        + "\nUnmount with cvumount first. Or stop it with cv down --force: files that are not cached cannot be read "
        "until it runs again, and changes wait on the devices.",
    )
