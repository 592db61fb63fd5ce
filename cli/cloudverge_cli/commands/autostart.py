"""``cv autostart``: writes systemd units for the clusters, storage nodes and mounts that run, and moves them there."""

import getpass
import os
import subprocess
from pathlib import Path
from typing import Annotated, Final

import platformdirs
import typer

from cloudverge_cli.commands.cvumount import unmount_and_wait
from cloudverge_cli.commands.needrestart import update_rule
from cloudverge_cli.commands.systemdunits import PREFIX, Unit, printable, unit_name
from cloudverge_cli.commands.unitfolder import PROXY_VARIABLES, Units, own_units, unit_of_folder
from cloudverge_client.account.clusteraddress import default_cluster_folder, supervisor_runs
from cloudverge_host import strictpath
from cloudverge_host.clusterfolder import Folder
from cloudverge_host.locks import is_locked
from cloudverge_host.mounts import mounted_at
from cloudverge_host.nodefolder import NodeFolder
from cloudverge_host.systemd import check_adopted, own_programs, service_of, systemctl
from cloudverge_mount.kernel.emptymountpoint import set_immutable
from cloudverge_mount.kernel.mounttable import resolve, resolve_mountpoint
from cloudverge_mount.process.runningmounts import MountRecord, all_mounts
from cloudverge_protocol.errors import CloudVergeError, Code, Refused, Unavailable

LINGERS: Final = Path("/var/lib/systemd/linger")
START_WITHIN_S: Final = 900.0


def units_of_mount(record: MountRecord) -> list[Unit]:
    """The unit for a mount, after the unit of its cluster if that is on this machine."""
    cluster = unit_of_folder(Path(record.cluster_folder)) if record.cluster_folder else None
    mountpoint = Path(record.mountpoint)
    start = (str(own_programs() / "cvmount"), *record.arguments)
    # SIGTERM stops it. systemd would run a command also after an unmount, and so end the next mount at this place.
    mount = Unit("mount", mountpoint, start, after=cluster.name if cluster else "", data=_needed_by(record))
    return [*([cluster] if cluster else []), mount]


def _needed_by(record: MountRecord) -> tuple[str, ...]:
    """The paths that a mount uses. Without their disks it would start without its sign-in or its unsent changes."""
    own = platformdirs.PlatformDirs("cloudverge")
    paths = (record.mountpoint, record.cache_dir, *record.arguments)
    return (*filter(os.path.isabs, paths), own.user_config_dir, own.user_state_dir, own.user_cache_dir)


def units_of(path: Path | None) -> list[Unit]:
    """The units for the mount, cluster or storage node at ``path``, or for all that run now. Raises Refused."""
    if path is not None and (found := unit_of_folder(path)):
        return [found]
    place = str(resolve_mountpoint(path)) if path else None
    mounts = [record for record in all_mounts() if place in (None, record.mountpoint)]
    units = [unit for record in mounts for unit in units_of_mount(record)]
    default = default_cluster_folder()
    if path is None and supervisor_runs(default) and (found := unit_of_folder(default)):
        units.append(found)
    if not units:
        where = f" at {path}" if path else ""
        raise Refused(
            Code.NOT_FOUND, f"no mount or cluster runs{where}: start it with cvmount or cv up first"
        )
    return list({unit.name: unit for unit in units}.values())


def autostart(
    path: Annotated[
        Path | None,
        typer.Argument(
            metavar="PATH",
            help="A mount, or the folder of a cluster or storage node.",
            show_default="all that runs now",
        ),
    ] = None,
    remove: Annotated[bool, typer.Option("--remove", help="Do not start it any more.")] = False,
    show: Annotated[bool, typer.Option("--list", help="Show what starts with the machine.")] = False,
) -> None:
    """Start clusters and mounts with this machine, by systemd.

    Those that run now are restarted once, so that systemd looks after them. A mount that is in use stays as it is.
    """
    units, place = own_units(), resolve(path) if path else None
    if show:
        typer.echo(
            "\n".join(map(units.describe, units.names())) or "no cluster or mount starts with this machine"
        )
    elif remove:
        _remove(units, place)
    else:
        _add(units, place)


def _add(units: Units, path: Path | None) -> None:
    added = units_of(path)
    for unit in added:
        if unit.kind == "cluster":
            check_adopted(Folder(Path(unit.path)))
    for unit in added:
        units.add(unit)
        for name in _mount_units_at(units, Path(unit.path)) - {unit.name} if unit.kind == "mount" else ():
            units.remove(name)
        typer.echo(f"starts with this machine: {unit.kind} {printable(str(unit.path))}")
        warn_of_proxy(unit)
        if unit.kind == "mount" and units.of_system and not set_immutable(Path(unit.path), True):
            typer.echo(
                f"{unit.path} cannot be protected from root's programs while it is not mounted", err=True
            )
    systemctl("daemon-reload")
    update_rule(units)
    if outlives_logins(units) and not _has_proxy_password():  # or what works now would stop working
        for unit in added:
            _hand_over(unit)
    advise_linger(units)


def _mount_units_at(units: Units, path: Path) -> set[str]:
    """Those of earlier versions can name a symlink to the mountpoint."""
    place, mounts = (
        resolve_mountpoint(path),
        (each for each in units.names() if each.startswith(f"{PREFIX}mount-")),
    )
    return {name for name in mounts if resolve_mountpoint(units.path_of(name)) == place}


def _has_proxy_password() -> bool:
    return any("@" in os.environ.get(name, "") for name in PROXY_VARIABLES)


def warn_of_proxy(unit: Unit) -> None:
    """Say so if the unit lacks the proxy of this shell."""
    if _has_proxy_password():
        typer.echo(
            f"HTTPS_PROXY has a password, so it is not in {unit.name}. If the {unit.kind} needs it, put it into "
            "a file that only you can read, and add EnvironmentFile=FILE with systemctl edit",
            err=True,
        )


def _hand_over(unit: Unit) -> None:
    """Restart what runs outside its unit: nothing would restart it, or stop it in the right order."""
    path = Path(unit.path)
    service = service_of(unit.kind, path)
    if service is None or service.is_active or systemctl("cat", service.name) is None:
        return
    if unit.kind == "mount":
        try:
            unmount_and_wait(path, force=False)
        except CloudVergeError as error:
            if mounted_at(path) is not None:
                why = "is in use" if error.code == Code.BUSY else "has changes that are not uploaded"
                typer.echo(f"{path} {why}, so systemd looks after it only from the next start on", err=True)
                return
    elif not (supervisor_runs(path) if unit.kind == "cluster" else is_locked(NodeFolder(path).lock)):
        return
    if not service.start():
        again = [*unit.start, *([] if unit.forks else ["--background"])]
        subprocess.run(again, stdout=subprocess.DEVNULL, timeout=START_WITHIN_S, check=False)
        raise Unavailable(
            Code.UNAVAILABLE,
            f"systemd could not start the {unit.kind} {path}, so it was started without systemd. "
            f"The reason is in: {service.log}",
        )


def outlives_logins(units: Units) -> bool:
    """Whether these units also run while their user is not logged in."""
    return units.of_system or strictpath.exists(LINGERS / getpass.getuser())


def advise_linger(units: Units) -> None:
    """Tell a user whose units run only during a login how to change that."""
    if not outlives_logins(units):
        typer.echo(
            "Your units start when you log in, and stop when you log out. To keep them running: "
            f"sudo loginctl enable-linger {getpass.getuser()}"
        )


def _remove(units: Units, path: Path | None) -> None:
    names = units.names()
    if path is not None:
        wanted = {unit_name(kind, path) for kind in ("mount", "cluster", "node")} | _mount_units_at(
            units, path
        )
        names = [name for name in names if name in wanted]
    if not names:
        raise Refused(
            Code.NOT_FOUND,
            f"{path or 'no cluster or mount'} does not start with this machine: see cv autostart --list",
        )
    for name in names:
        kind, _, shown = units.describe(name).partition(" ")
        if kind == "mount" and units.of_system:
            set_immutable(resolve_mountpoint(units.path_of(name)), False)
        units.remove(name)
        typer.echo(f"does not start with this machine any more: {kind} {shown}")
    systemctl("daemon-reload")
    update_rule(units)
