"""``cv adopt``: lets this installation run a cluster or a storage node that another one has made.

No data moves. The steps are those of an upgrade by hand, so each can be repeated after an interruption.
"""

import getpass
import os
import pwd
import shlex
import subprocess
from pathlib import Path
from typing import Annotated, Final

import typer

from cloudverge_cli.commands.autostart import outlives_logins, warn_of_proxy
from cloudverge_cli.commands.systemdunits import PREFIX, Unit, printable
from cloudverge_cli.commands.unitfolder import Units, kept_environment, own_units, unit_of_folder
from cloudverge_client.account.clusteraddress import default_cluster_folder, supervisor_runs
from cloudverge_host import strictpath
from cloudverge_host.clusterfolder import Folder
from cloudverge_host.nodefolder import default_folder
from cloudverge_host.systemd import RUNS, Service, note_adopted, own_programs, service_of, systemctl
from cloudverge_mount.process.runningmounts import all_mounts
from cloudverge_protocol.errors import Code, Refused, Unavailable

WITHOUT_BACKUP: Final = (
    "copy its folder with cp -a while it is stopped, and run this command with --no-backup"
)


def adopt(
    folder: Annotated[
        Path | None,
        typer.Option(
            "--dir",
            metavar="DIR",
            help="The folder of the cluster or storage node.",
            show_default="all usual folders",
        ),
    ] = None,
    no_backup: Annotated[
        bool, typer.Option("--no-backup", help="Make no backup, because you have one.")
    ] = False,
) -> None:
    """Take over a cluster or a storage node from another installation, such as a clone or pip.

    It backs up the cluster's metadata, restarts the servers with this installation, and lets them start with the
    machine. All data stays where it is, and mounts go on.
    """
    found, units = _find(folder), own_units()
    if strictpath.exists(RUNS) and not outlives_logins(units):
        raise Refused(
            Code.INVALID,
            "systemd would stop your servers when you log out. First run: "
            f"sudo loginctl enable-linger {getpass.getuser()}",
        )
    for unit in found:
        if unit.kind == "cluster" and not no_backup:
            _back_up(Path(unit.path))
        _take_over(unit, units)
    for name in units.names():
        if (other := Service(units.file_of(name))).words("ExecStart") and not other.is_own:
            typer.echo(
                f"another installation still runs the {units.describe(name)}: name it with cv adopt --dir"
            )
    for record in all_mounts():
        typer.echo(
            f"before you delete the other installation, restart the mount {printable(record.mountpoint)}, or reboot"
        )


def _take_over(unit: Unit, units: Units) -> None:
    root = Path(unit.path)
    _cv("down", "--force", "--dir", root, otherwise=f"the servers in {root} could not be stopped")
    if unit.kind == "cluster":
        note_adopted(Folder(root))
    old = Service(units.file_of(unit.name)).words("Environment") if unit.name in units.names() else []
    units.add(unit, list(dict.fromkeys([*kept_environment(os.environ), *old])))  # the last value counts
    warn_of_proxy(unit)
    _adopt_mounts(units)
    systemctl("daemon-reload")
    start = [*(("up",) if unit.kind == "cluster" else ("join", "--background")), "--dir", str(root)]
    _cv(
        *start, otherwise=f"the servers did not start: remove the cause above, and run cv {shlex.join(start)}"
    )
    if (service := service_of(unit.kind, root)) and not service.is_active:
        raise Unavailable(
            Code.UNAVAILABLE,
            f"the servers in {root} run, but systemd could not start them: see {service.log}",
        )
    typer.echo(f"this installation now runs {root}, and starts it with this machine")


def _find(folder: Path | None) -> list[Unit]:
    """The units for this folder, or for all usual ones. Raises Refused."""
    usual = [default_cluster_folder(), default_folder(), default_folder().with_name("cloudverge-metaserver")]
    places = [Path(os.path.abspath(os.path.expanduser(folder)))] if folder else dict.fromkeys(usual)
    if found := [_checked(unit) for unit in map(unit_of_folder, places) if unit]:
        return found
    raise Refused(
        Code.NOT_FOUND,
        f"there is no cluster or storage node of yours in {folder or usual[0]}: run this command as the user who has "
        "made it, or name its folder with --dir",
    )


def _checked(unit: Unit) -> Unit:
    if (
        unit.kind == "cluster"
        and (owner := Folder(Path(unit.path)).settings_file.stat().st_uid) != os.geteuid()
    ):
        name = next((each.pw_name for each in pwd.getpwall() if each.pw_uid == owner), owner)
        raise Refused(
            Code.INVALID, f"the cluster in {unit.path} belongs to user {name}: run this command as that user"
        )
    service = service_of(unit.kind, Path(unit.path))  # it may know the folder by another path
    return (service and unit_of_folder(Path(service.words("ExecStart")[-1]))) or unit


def _back_up(root: Path) -> None:
    """The first start of a newer version changes the database, so the old servers must still run for this."""
    if not supervisor_runs(root):
        raise Refused(
            Code.INVALID,
            f"the cluster in {root} must run for its backup: start it with the other installation. "
            f"Or {WITHOUT_BACKUP}",
        )
    _cv(
        "backup",
        "--dir",
        root,
        otherwise=f"the backup failed, so the cluster is unchanged. Try again, or {WITHOUT_BACKUP}",
    )


def _adopt_mounts(units: Units) -> None:
    """Let the units of all mounts, running or not, use this installation. Their options stay."""
    for name in units.names():
        old = Service(units.file_of(name))
        if not name.startswith(f"{PREFIX}mount-") or not old.words("ExecStart") or old.is_own:
            continue
        start = (str(own_programs() / "cvmount"), *old.words("ExecStart")[1:])
        data = tuple(old.words("RequiresMountsFor"))
        units.add(
            Unit("mount", Path(start[-1]), start, after=units.cluster_of(name), data=data),
            old.words("Environment"),
        )


def _cv(*words: str | Path, otherwise: str) -> None:
    """The servers' commands are in a package that this one does not import. They limit their own waits."""
    if subprocess.run([own_programs() / "cv", *words], stdin=subprocess.DEVNULL, check=False).returncode:
        raise Unavailable(Code.UNAVAILABLE, otherwise)
