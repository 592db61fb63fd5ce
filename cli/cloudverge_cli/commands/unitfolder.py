"""The files of CloudVerge's systemd units: system units for root, user units for everybody else.

Enabling a unit means a file and a link in the folder of its target, as ``systemctl enable`` makes them. So this also
works where systemd does not run, such as in a machine image.
"""

import os
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Final
from urllib.parse import unquote_to_bytes

from cloudverge_cli.commands.systemdunits import PATH_KEY, PREFIX, Unit
from cloudverge_host import strictpath
from cloudverge_host.clusterfolder import Folder
from cloudverge_host.files import write_atomically
from cloudverge_host.mounts import mounted_below
from cloudverge_host.nodefolder import NodeFolder
from cloudverge_host.systemd import PACKAGED_PROGRAMS, PACKAGED_UNITS, own_folder, own_programs
from cloudverge_protocol.errors import file_error

# The folders of sign-ins, caches and unsent changes
KEPT_VARIABLES: Final = ("XDG_CONFIG_HOME", "XDG_CACHE_HOME", "XDG_STATE_HOME")
# The way to a one address, to the provider of single sign-on, and to off-site backups
NETWORK_VARIABLES: Final = ("SSL_CERT_FILE", "SSL_CERT_DIR", "NO_PROXY", "no_proxy")
PROXY_VARIABLES: Final = ("HTTPS_PROXY", "https_proxy")
SERVER_SETTINGS: Final = ("CLOUDVERGE_CHUNKSERVER_RESERVE_BYTES",)
# The units of the Debian package: their folders in /var/lib, which are also their short names
PACKAGED: Final = {"cloudverge": "cluster", "cloudverge-node": "node", "cloudverge-metaserver": "node"}


def kept_environment(environment: Mapping[str, str]) -> list[str]:
    """The variables for a unit. All users can read units, so a proxy with a password is left out. Pure."""
    proxies = [name for name in PROXY_VARIABLES if "@" not in environment.get(name, "")]
    names = [*KEPT_VARIABLES, *NETWORK_VARIABLES, *SERVER_SETTINGS, *proxies]
    return [f"{name}={environment[name]}" for name in names if environment.get(name)]


@dataclass(frozen=True)
class Units:
    """The units in one folder of systemd."""

    folder: Path
    of_system: bool

    @property
    def _wants(self) -> Path:
        return self.folder / f"{'multi-user' if self.of_system else 'default'}.target.wants"

    def add(self, unit: Unit, environment: Sequence[str] | None = None) -> None:
        """Start this unit with the machine. An older one with this name is replaced."""
        environment = kept_environment(os.environ) if environment is None else environment
        try:
            self._wants.mkdir(parents=True, exist_ok=True)
            text = unit.text(of_system=self.of_system, environment=environment)
            write_atomically(self.folder / unit.name, text.encode(), mode=0o644)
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
        """The names of the units of CloudVerge, with those of the Debian package that are enabled."""
        files = (
            path
            for folder in (self.folder, self._wants)
            for path in strictpath.glob(folder, f"{PREFIX}*.service")
        )
        return sorted({path.name for path in files if strictpath.exists(path)})

    def file_of(self, name: str) -> Path:
        """The file of a unit, or the link to that of the Debian package."""
        return self.folder / name if strictpath.exists(self.folder / name) else self._wants / name

    def describe(self, name: str) -> str:
        """The kind and the path of the service that a unit starts."""
        return self._value(name, "Description").removeprefix("CloudVerge ").replace("%%", "%")

    def path_of(self, name: str) -> Path:
        """The mountpoint or folder of a unit. Units of version 0.1.0 have it only in their description."""
        exact = os.fsdecode(unquote_to_bytes(self._value(name, PATH_KEY)))
        return Path(exact or self.describe(name).partition(" ")[2])

    def cluster_of(self, name: str) -> str:
        """The unit of the cluster that the unit of a mount needs; empty if there is none."""
        return next((each for each in self._value(name, "Wants").split() if each.startswith(PREFIX)), "")

    def _value(self, name: str, key: str) -> str:
        lines = self.file_of(name).read_text().splitlines()
        return next((line.partition("=")[2] for line in lines if line.startswith(f"{key}=")), "")


def own_units() -> Units:
    """The units of the current user."""
    return Units(own_folder(), of_system=os.geteuid() == 0)


def unit_of_folder(folder: Path) -> Unit | None:
    """The unit for the cluster or storage node in ``folder``; None if there is none, or that of another user."""
    for kind, mark in (("node", NodeFolder(folder).node_file), ("cluster", Folder(folder).settings_file)):
        if os.access(folder, os.W_OK) and strictpath.exists(mark):
            return _server_unit(kind, folder, own_programs(), mounted_below(folder))
    return None


def _server_unit(kind: str, folder: Path, programs: Path, disks: Sequence[str] = ()) -> Unit:
    cv, words, is_cluster = str(programs / "cv"), ("--dir", str(folder)), kind == "cluster"
    mark = Folder(folder).packaged_mark if is_cluster else NodeFolder(folder).node_file
    down = (cv, "down", "--force", *words)
    return Unit(
        kind,
        folder,
        start=(cv, "up" if is_cluster else "join", *words),
        stop=down if is_cluster else (),
        forks=is_cluster,
        data=(str(folder), *disks),
        prepare=down,  # servers that were started from a shell would leave the unit without a process
        mark=str(mark) if programs == PACKAGED_PROGRAMS else "",
    )


def write_packaged(tree: str) -> None:
    """Write the units of the Debian package into the tree from which it is built."""
    target = Path(tree, PACKAGED_UNITS.relative_to("/"))
    target.mkdir(parents=True)
    for name, kind in PACKAGED.items():
        unit = _server_unit(kind, Path("/var/lib", name), PACKAGED_PROGRAMS)
        (target / unit.name).write_text(unit.text(of_system=True))
        (target / f"{name}.service").symlink_to(unit.name)
