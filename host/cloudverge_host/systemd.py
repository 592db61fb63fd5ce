"""Finds the systemd unit of a cluster, a storage node or a mount, and starts and stops it.

``cv autostart`` writes the units. The Debian package brings those for root's default folders under the same names, so
one folder never has two. Each unit's command ends with its folder or its mountpoint.
"""

import contextlib
import os
import re
import shlex
import subprocess
import sys
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from cloudverge_host import strictpath
from cloudverge_host.clusterfolder import Folder
from cloudverge_host.files import write_atomically
from cloudverge_host.mounts import mountpoint_behind
from cloudverge_protocol.errors import Code, Refused

RUNS: Final = Path("/run/systemd/system")
OWN_GROUPS: Final = Path("/proc/self/cgroup")
SYSTEM_UNITS: Final = Path("/etc/systemd/system")
PACKAGED_UNITS: Final = Path("/usr/lib/systemd/system")
PACKAGED_PROGRAMS: Final = Path("/usr/lib/cloudverge/bin")
_LIMIT_S: Final = 500.0  # longer than a unit may take to stop and to start


def own_programs() -> Path:
    """The folder with the programs of this installation."""
    return Path(sys.executable).parent


def is_packaged() -> bool:
    """Whether this installation is that of the Debian packages."""
    return own_programs() == PACKAGED_PROGRAMS


def check_adopted(folder: Folder) -> None:
    """Raise Refused if the packages would start the cluster of another installation. That start cannot be undone."""
    if (
        is_packaged()
        and strictpath.exists(folder.cluster_file)
        and not strictpath.exists(folder.packaged_mark)
    ):
        raise Refused(
            Code.INVALID,
            f"another installation of CloudVerge has made the cluster in {folder.root}. To back it up and take it "
            f"over, run: cv adopt --dir {shlex.quote(str(folder.root))}",
        )


def note_adopted(folder: Folder) -> None:
    """From now on, this installation may start the cluster."""
    if is_packaged() and not strictpath.exists(folder.packaged_mark):
        write_atomically(folder.packaged_mark, b"")


def own_folder() -> Path:
    """Where the units of the current user are written."""
    if os.geteuid() == 0:
        return SYSTEM_UNITS
    return Path(os.environ.get("XDG_CONFIG_HOME") or Path.home() / ".config") / "systemd" / "user"


def systemctl(*words: str) -> str | None:
    """Ask the systemd of the current user, and wait for it. Returns the output; None after a failure."""
    if not strictpath.exists(RUNS):
        return None
    command = ["systemctl", *_scope(), *words]
    environment = {"XDG_RUNTIME_DIR": f"/run/user/{os.geteuid()}", **os.environ}  # su and sudo do not set it
    try:
        done = subprocess.run(
            command,
            env=environment,
            stdin=subprocess.DEVNULL,
            capture_output=True,
            timeout=_LIMIT_S,
            check=True,
        )
    except OSError, subprocess.SubprocessError:
        return None
    return os.fsdecode(done.stdout).strip()


def _scope() -> list[str]:
    return [] if os.geteuid() == 0 else ["--user"]


def is_shutting_down() -> bool:
    """Whether the machine is about to power off or to reboot."""
    return systemctl("--system", "show", "--value", "--property=SystemState") == "stopping"


@dataclass(frozen=True)
class Service:
    """An installed unit. Reading its file raises OSError."""

    file: Path

    @property
    def name(self) -> str:
        """As systemctl takes it."""
        return self.file.name

    @property
    def log(self) -> str:
        """The command that shows its output."""
        return shlex.join(["journalctl", *_scope(), "--unit", self.name])

    def words(self, key: str) -> list[str]:
        """The quoted words of all lines with this key."""
        lines = re.findall(rb"^%s=(.*)$" % key.encode(), self.file.read_bytes(), re.MULTILINE)
        words = [_unescaped(word) for word in re.findall(rb'"((?:\\.|[^"\\])*)"', b" ".join(lines))]
        return [word.replace("$$", "$") for word in words] if key.startswith("Exec") else words

    @property
    def is_own(self) -> bool:
        """Whether it runs the programs of this installation."""
        return Path(self.words("ExecStart")[0]).parent.resolve() == own_programs().resolve()

    @property
    def is_active(self) -> bool:
        """False also while it starts, or waits for its next attempt."""
        return systemctl("is-active", self.name) is not None

    def start(self) -> bool:
        """Returns whether it has started. If not, systemd does not try again, so the caller can do the work itself."""
        if systemctl("start", self.name) is not None:
            return True
        self.stop()
        return False

    def keep_trying(self) -> None:
        """Let systemd try to start it until that works."""
        systemctl("start", "--no-block", self.name)

    def stop(self) -> None:
        """This also ends the attempts to start it."""
        systemctl("stop", self.name)


def service_of(kind: str, path: Path) -> Service | None:
    """The unit of a "cluster", "node" or "mount", if systemd runs and this process is not a part of that unit."""
    if not strictpath.exists(RUNS):
        return None
    folders = [own_folder(), *([PACKAGED_UNITS] if os.geteuid() == 0 and is_packaged() else [])]
    for file in (
        file for folder in folders for file in strictpath.glob(folder, f"cloudverge-{kind}-*.service")
    ):
        with contextlib.suppress(OSError, IndexError):  # its folder was deleted, or it is masked
            named = Path(Service(file).words("ExecStart")[-1])
            # A dead mount has no stat.
            if named == path or (
                mountpoint_behind(named) == path if kind == "mount" else named.samefile(path)
            ):
                return None if file.name in OWN_GROUPS.read_text() else Service(file)
    return None


def lacks_its_data(folder: Path) -> bool:
    """Whether an enabled unit should start a cluster in this folder, which has none."""
    if os.access(folder / "settings.json", os.F_OK):
        return False
    return bool((service := service_of("cluster", folder)) and systemctl("is-enabled", service.name))


def retrying_mounts(cluster: Service) -> Iterator[Service]:
    """The units of mounts that systemd is trying to start. Each attempt would start this cluster."""
    for file in strictpath.glob(own_folder(), "cloudverge-mount-*.service"):
        is_its = strictpath.is_file(file) and f"Wants={cluster.name}" in file.read_text()
        state = systemctl("show", "--property=ActiveState,Job", file.name) if is_its else None
        if re.search(r"ActiveState=activating|Job=\d", state or ""):
            yield Service(file)


def _unescaped(word: bytes) -> str:
    def plain(found: re.Match[bytes]) -> bytes:
        if found[1]:
            return bytes([int(found[1], 16)])
        return b"\n" if found[0] == rb"\n" else found[0][1:]

    return os.fsdecode(re.sub(rb"\\x([0-9a-f]{2})|\\.|%%", plain, word))
