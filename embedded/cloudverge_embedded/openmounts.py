"""Finds the mounts that use a cluster, before ``cv down`` stops it."""

from typing import Final

import msgspec

from cloudverge_embedded.clusterfile import load_report
from cloudverge_embedded.folder import Folder
from cloudverge_embedded.locks import holder_of
from cloudverge_embedded.operatorclient import ask
from cloudverge_protocol.errors import CloudVergeError, Code, Refused

ASK_WITHIN_S: Final = 5.0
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
    """The mounts that the metaserver knows. If it does not answer, no mount can work."""
    report = load_report(folder)
    if report is None or holder_of(folder.supervisor_lock) is None:
        return []
    try:
        return ask(
            folder, "GET", f"{report['metaserver_url']}/v1/mounts", list[OpenMount], timeout_s=ASK_WITHIN_S
        )
    except CloudVergeError:
        return []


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
