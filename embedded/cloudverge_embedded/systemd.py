"""Starts a cluster or a storage node through its systemd unit, if it has one.

Outside its unit, it ends with the session that started it, and nothing restarts it. The unit itself runs ``cv up``,
``cv join`` and ``cv down``, which must then do the work directly.
"""

import shlex
import sys
from pathlib import Path

from cloudverge_host.systemd import PACKAGED_UNITS, Service, retrying_mounts, service_of, systemctl


def own_service(kind: str, root: Path) -> Service | None:
    """The unit of the "cluster" or "node" in ``root``, unless it would start another installation."""
    service = service_of(kind, root)
    if service is not None and not service.is_own:
        _warn(
            f"{service.file} starts another installation of CloudVerge: take it over with "
            f"cv adopt --dir {shlex.quote(str(root))}"
        )
        return None
    return service


def start_service(service: Service, root: Path, *, is_new: bool) -> bool:
    """Start the unit of a folder whose servers do not run. After a failure, the caller does it, and finds the reason.

    ``is_new``: they have never run in this folder, so no other installation is responsible for it.
    """
    if (
        service.file.parent == PACKAGED_UNITS
        and systemctl("enable" if is_new else "is-enabled", service.name) is None
    ):
        _warn(
            f"the servers in {root} do not start with this machine: cv autostart {shlex.quote(str(root))} changes that"
        )
    if service.is_active:  # systemd has not noticed their end yet, and would do nothing
        service.stop()
    if not (has_started := service.start()):
        _warn(f"systemd could not start {service.name}, so this goes on without it: see {service.log}")
    return has_started


def stop_service(kind: str, root: Path) -> None:
    """Stop the unit, also one that fails and would try again during a restore."""
    if service := service_of(kind, root):
        for mount in retrying_mounts(service):
            mount.stop()
            _warn(
                f"{mount.name} is stopped, too, because it would start the cluster: start it again when you need it"
            )
        service.stop()


def _warn(text: str) -> None:
    print(text, file=sys.stderr)
