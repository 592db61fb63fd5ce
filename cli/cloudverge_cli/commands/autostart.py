"""``cv autostart``: systemd units that start clusters and mounts with the machine.

For root these are system units, for other users user units. Enabling a unit means a file and a link in the folder of
its target, as ``systemctl enable`` makes them. So this also works where systemd does not run, such as in a machine
image.
"""

import getpass
import os
import subprocess
import sys
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Annotated, Final
from urllib.parse import unquote_to_bytes

import platformdirs
import typer

from cloudverge_cli.commands.systemdunits import PATH_KEY, PREFIX, Unit, printable, unit_name
from cloudverge_client.account.clusteraddress import default_cluster_folder, supervisor_runs
from cloudverge_mount.kernel.emptymountpoint import set_immutable
from cloudverge_mount.kernel.mounttable import mounted_below, resolve
from cloudverge_mount.process.runningmounts import MountRecord, all_mounts
from cloudverge_protocol.errors import Code, Refused, file_error

RELOAD_WITHIN_S: Final = 30.0
# The folders of sign-ins, caches and unsent changes
KEPT_VARIABLES: Final = ("XDG_CONFIG_HOME", "XDG_CACHE_HOME", "XDG_STATE_HOME")
# The way to a one address
NETWORK_VARIABLES: Final = ("SSL_CERT_FILE", "SSL_CERT_DIR", "NO_PROXY", "no_proxy")
PROXY_VARIABLES: Final = ("HTTPS_PROXY", "https_proxy")
RUNS: Final = Path("/run/systemd/system")
LINGERS: Final = Path("/var/lib/systemd/linger")


def kept_environment(environment: Mapping[str, str], kind: str) -> list[str]:
    """The variables for a unit. All users can read units, so a proxy with a password is left out. Pure."""
    proxies = [name for name in PROXY_VARIABLES if "@" not in environment.get(name, "")]
    names = [*KEPT_VARIABLES, *((*NETWORK_VARIABLES, *proxies) if kind == "mount" else ())]
    return [f"{name}={environment[name]}" for name in names if environment.get(name)]


@dataclass(frozen=True)
class Units:
    """The units in one folder of systemd."""

    folder: Path
    of_system: bool

    @property
    def _wants(self) -> Path:
        return self.folder / f"{'multi-user' if self.of_system else 'default'}.target.wants"

    def add(self, unit: Unit) -> None:
        """Start this unit with the machine. An older one with this name is replaced."""
        environment = kept_environment(os.environ, unit.kind)
        try:
            self._wants.mkdir(parents=True, exist_ok=True)
            (self.folder / unit.name).write_text(unit.text(of_system=self.of_system, environment=environment))
            link = self._wants / unit.name
            link.unlink(missing_ok=True)
            link.symlink_to(self.folder / unit.name)
        except OSError as error:
            raise file_error(error, f"cannot write the unit {unit.name}") from None

    def remove(self, name: str) -> None:
        """Do not start this unit any more. A running service continues."""
        for path in (self._wants / name, self.folder / name):
            path.unlink(missing_ok=True)

    def names(self) -> list[str]:
        """The names of the units of CloudVerge."""
        return sorted(path.name for path in self.folder.glob(f"{PREFIX}*.service"))

    def describe(self, name: str) -> str:
        """The kind and the path of the service that a unit starts."""
        return self._value(name, "Description").removeprefix("CloudVerge ").replace("%%", "%")

    def path_of(self, name: str) -> Path:
        """The mountpoint or folder of a unit. Units of version 0.1.0 have it only in their description."""
        exact = os.fsdecode(unquote_to_bytes(self._value(name, PATH_KEY)))
        return Path(exact or self.describe(name).partition(" ")[2])

    def _value(self, name: str, key: str) -> str:
        lines = (self.folder / name).read_text().splitlines()
        return next((line.partition("=")[2] for line in lines if line.startswith(f"{key}=")), "")

    def reload(self) -> None:
        """Let systemd read the units again, if it runs."""
        if RUNS.exists():
            command = ["systemctl", *([] if self.of_system else ["--user"]), "daemon-reload"]
            subprocess.run(command, timeout=RELOAD_WITHIN_S, check=False)


def own_units() -> Units:
    """The units of the current user."""
    if os.geteuid() == 0:
        return Units(Path("/etc/systemd/system"), of_system=True)
    config = Path(os.environ.get("XDG_CONFIG_HOME") or Path.home() / ".config")
    return Units(config / "systemd" / "user", of_system=False)


def _program(name: str) -> str:
    return str(Path(sys.executable).parent / name)


def unit_of_folder(folder: Path) -> Unit | None:
    """The unit for the cluster or storage node in ``folder``; None if there is none."""
    words = ("--dir", str(folder))
    cv, data = _program("cv"), (str(folder), *mounted_below(folder))
    if (folder / "node.json").exists():
        return Unit("node", folder, (cv, "join", *words), forks=False, data=data)
    if (folder / "settings.json").exists():
        return Unit("cluster", folder, (cv, "up", *words), (cv, "down", "--force", *words), data=data)
    return None


def units_of_mount(record: MountRecord) -> list[Unit]:
    """The unit for a mount, after the unit of its cluster if that is on this machine."""
    cluster = unit_of_folder(Path(record.cluster_folder)) if record.cluster_folder else None
    mountpoint = Path(record.mountpoint)
    start, stop = (_program("cvmount"), *record.arguments), (_program("cvumount"), record.mountpoint)
    mount = Unit(
        "mount", mountpoint, start, stop, after=cluster.name if cluster else "", data=_needed_by(record)
    )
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
    mounts = [record for record in all_mounts() if path is None or record.mountpoint == str(path)]
    units = [unit for record in mounts for unit in units_of_mount(record)]
    default = default_cluster_folder()
    if path is None and supervisor_runs(default) and (found := unit_of_folder(default)):
        units.append(found)
    if not units:
        place = f" at {path}" if path else ""
        raise Refused(
            Code.NOT_FOUND, f"no mount or cluster runs{place}: start it with cvmount or cv up first"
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
    """Start clusters and mounts with this machine, by systemd."""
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
    for unit in units_of(path):
        units.add(unit)
        typer.echo(f"starts with this machine: {unit.kind} {printable(str(unit.path))}")
        if unit.kind == "mount" and any("@" in os.environ.get(name, "") for name in PROXY_VARIABLES):
            typer.echo(
                f"HTTPS_PROXY has a password, so it is not in {unit.name}. If the mount needs it, put it into a file "
                "that only you can read, and add EnvironmentFile=FILE with systemctl edit",
                err=True,
            )
        if unit.kind == "mount" and units.of_system and not set_immutable(Path(unit.path), True):
            typer.echo(
                f"{unit.path} cannot be protected from root's programs while it is not mounted", err=True
            )
    units.reload()
    if not units.of_system and not (LINGERS / getpass.getuser()).exists():
        typer.echo(
            f"This is when you log in. To start without that: loginctl enable-linger {getpass.getuser()}"
        )


def _remove(units: Units, path: Path | None) -> None:
    names = units.names()
    if path is not None:
        names = [
            name for name in names if name in {unit_name(kind, path) for kind in ("mount", "cluster", "node")}
        ]
    if not names:
        raise Refused(
            Code.NOT_FOUND,
            f"{path or 'no cluster or mount'} does not start with this machine: see cv autostart --list",
        )
    for name in names:
        kind, _, shown = units.describe(name).partition(" ")
        if kind == "mount" and units.of_system:
            set_immutable(units.path_of(name), False)
        units.remove(name)
        typer.echo(f"does not start with this machine any more: {kind} {shown}")
    units.reload()
