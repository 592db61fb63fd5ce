"""``cv install-helper``: installs files outside the Python environment of CloudVerge.

Manual pages, completions and the extension for Nautilus are installed for the user, or by root for all users. Only
root can install the helper for mount(8).
"""

import os
import shlex
import shutil
import sys
from pathlib import Path
from typing import Annotated, Final

import typer
from typer.completion import get_completion_script  # type: ignore[attr-defined]

from cloudverge_cli import commandtree
from cloudverge_cli.catalog import installed_verbs
from cloudverge_cli.main import build_app
from cloudverge_cli.manpages import troff
from cloudverge_cli.nautilusfiles import THEME, nautilus_files
from cloudverge_cli.programs import command_app
from cloudverge_host import strictpath
from cloudverge_host.systemd import is_packaged
from cloudverge_protocol.errors import Code, Denied, Unavailable

HELPER: Final = "mount.fuse.cloudverge"
UMOUNT_HELPER: Final = "umount.fuse.cloudverge"
COMPLETIONS: Final = {
    "bash": "bash-completion/completions/{}",
    "zsh": "zsh/site-functions/_{}",
    "fish": "fish/vendor_completions.d/{}.fish",
}
NO_SPACE: Final = "[[ ${COMPREPLY-} != *= ]] || compopt -o nospace"
FSTAB: Final = """\
To mount your space at every start, run cv autostart, or add this line to /etc/fstab:
  cloudverge  /mnt/cloud  fuse.cloudverge  nofail,_netdev  0  0
If the cluster is on this machine, also run cv autostart /var/lib/cloudverge, and add the option
x-systemd.after=cloudverge-cluster-var-lib-cloudverge.service to the line.
For a cluster on another machine, write https://SERVER instead of cloudverge. Append #NAME to select a space."""
NAUTILUS: Final = """\
It needs Nautilus 43 or later, and on Debian the packages python3-nautilus and gir1.2-gtk-4.0.
To load it, run nautilus -q, and open Files again."""


def install_helper(
    folder: Annotated[
        Path, typer.Option("--dir", metavar="DIR", help="Folder for the helpers of mount(8) and umount(8).")
    ] = Path("/sbin"),
    share: Annotated[
        Path | None,
        typer.Option(
            metavar="DIR",
            help="Folder for manual pages, completions and the extension.",
            show_default="/usr/local/share for root, else ~/.local/share",
        ),
    ] = None,
    nautilus: Annotated[
        bool,
        typer.Option(
            "--nautilus",
            help="Instead, install the extension for the file manager Nautilus (GNOME Files). It needs no root.",
        ),
    ] = False,
) -> None:
    """Install manual pages and Tab completion, and the helpers of mount(8) and umount(8) for /etc/fstab."""
    target = share or _default_share()
    if nautilus:
        _install_extension(target)
        return
    if is_packaged() and share is None:  # copies would hide the pages of later versions
        typer.echo(f"the Debian package has installed all of these already\n\n{FSTAB}")
        return
    pages, apps = manual_pages(), _apps()
    for page, text in pages.items():
        _write(target / "man" / f"man{page[-1]}" / page, text)
    for program in apps:
        for shell, place in COMPLETIONS.items():
            _write(target / place.format(program), _completion(program, shell))
    typer.echo(f"manual pages and completions are in {target}; they work in new terminals")
    if not os.access(folder, os.W_OK):
        raise Denied(Code.FORBIDDEN, _without_helpers(folder))
    _link_helper(folder, UMOUNT_HELPER)
    typer.echo(f"mount(8) finds CloudVerge through {_link_helper(folder, HELPER)}\n\n{FSTAB}")


def _without_helpers(folder: Path) -> str:
    """Most users need nothing more. The PATH of sudo lacks a user's ``cv``, so the advice has its whole path."""
    remedy = f"run sudo {shlex.quote(_program('cv'))} install-helper" if os.geteuid() else "use --dir DIR"
    return (
        f"only the helpers for /etc/fstab are not installed, because you cannot write to {folder}.\n"
        f"cvmount and cv autostart work without them. If you want to mount through fstab, {remedy}"
    )


def _install_extension(target: Path) -> None:
    for place, text in nautilus_files(os.path.abspath(_program("cv"))).items():
        _write(target / place, text)
    os.utime(target / THEME)  # GTK ignores a cache of icons that is older than this folder
    typer.echo(f"the extension for Nautilus is in {target}\n\n{NAUTILUS}")


def _default_share() -> Path:
    if os.geteuid() == 0:
        return Path("/usr/local/share")
    return Path(os.environ.get("XDG_DATA_HOME") or Path.home() / ".local/share")


def _write(path: Path, text: str) -> None:
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(text, encoding="utf-8")


def _link_helper(folder: Path, name: str) -> Path:
    scratch = folder / f".{name}.{os.getpid()}"
    scratch.symlink_to(_program(name))
    return scratch.replace(folder / name)


def _program(name: str) -> str:
    beside = Path(sys.executable).parent / name
    found = str(beside) if strictpath.exists(beside) else shutil.which(name)
    if found is None:
        raise Unavailable(
            Code.UNAVAILABLE, f"{name} is missing in {Path(sys.executable).parent}: install CloudVerge again"
        )
    return found


def _apps() -> dict[str, typer.Typer]:
    """The programs whose command lines typer reads."""
    return {"cv": build_app(installed_verbs(), None)} | {
        program: command_app(program) for program in ("cvmount", "cvumount")
    }


def _completion(program: str, shell: str) -> str:
    variable = f"_{program.upper()}_COMPLETE"
    script: str = get_completion_script(prog_name=program, complete_var=variable, shell=shell)
    if shell == "bash":  # bash would put a space between a mount option and its value
        script = script.replace("    return 0", f"    {NO_SPACE}\n    return 0")
    first_tab = f'\n_{program}_completion "$@"' if shell == "zsh" else ""  # makes zsh read the file
    return f"{script}{first_tab}\n"


def manual_pages() -> dict[str, str]:
    """The page of every program whose libraries are installed, by file name."""
    general = {"Environment": list(commandtree.ENVIRONMENT.items()), "Exit status": commandtree.exit_codes()}
    mount_options = {"Mount options": commandtree.mount_options()}
    return {
        "cv.1": troff(commandtree.cv(installed_verbs()), 1, general),
        "cvmount.1": troff(commandtree.mount_program("cvmount"), 1, mount_options | general),
        "cvumount.1": troff(commandtree.mount_program("cvumount"), 1, general),
    } | {f"{server.name}.8": troff(server, 8) for server in commandtree.servers()}
