"""Starts and stops a cluster through the unit that ``cv autostart`` has written for it.

Outside its unit, a cluster ends with the session that started it, and nothing restarts it. The unit itself runs
``cv up`` and ``cv down``, which must then do the work directly.
"""

import contextlib
import os
import re
import subprocess
import sys
from pathlib import Path
from typing import Final

from cloudverge_embedded.folder import Folder
from cloudverge_embedded.locks import try_lock

RUNS: Final = Path("/run/systemd/system")
OWN_GROUPS: Final = Path("/proc/self/cgroup")
SYSTEM_UNITS: Final = Path("/etc/systemd/system")
_LIMIT_S: Final = 400.0  # longer than the unit may take to stop and to start
_START: Final = re.compile(r'^ExecStart="(.*)" "up" "--dir" "(.*)"$', re.MULTILINE)


def unit_of(folder: Folder) -> str | None:
    """The cluster's unit, if systemd runs and this process is not a part of that unit."""
    if not RUNS.exists():
        return None
    config = Path(os.environ.get("XDG_CONFIG_HOME") or Path.home() / ".config")
    units = SYSTEM_UNITS if os.geteuid() == 0 else config / "systemd" / "user"
    for path in units.glob("cloudverge-cluster-*.service"):
        with contextlib.suppress(OSError):  # the unit of a cluster that was deleted
            found = _START.search(os.fsdecode(path.read_bytes()))
            if not found or not _path(found[2]).samefile(folder.root) or path.name in OWN_GROUPS.read_text():
                continue
            if _path(found[1]).parent.resolve() == Path(sys.executable).parent.resolve():
                return path.name
            print(
                f"{path} starts another installation of CloudVerge: run cv autostart {folder.root}",
                file=sys.stderr,
            )
    return None


def tell_systemd(folder: Folder, verb: str, unit: str) -> None:
    """Run ``systemctl``, and wait for it. After a failure, the caller does the work itself, and so finds the reason."""
    command = ["systemctl", *([] if os.geteuid() == 0 else ["--user"]), verb, unit]
    with try_lock(folder.run / "systemd.lock") as is_first:
        if not is_first:
            return
        try:
            subprocess.run(
                command, stdin=subprocess.DEVNULL, stdout=subprocess.DEVNULL, timeout=_LIMIT_S, check=True
            )
        except (OSError, subprocess.SubprocessError):
            print(f"systemd could not {verb} {unit}: going on without it", file=sys.stderr)


def _path(quoted: str) -> Path:
    """Undo the escapes of a word in a unit's command."""

    def plain(found: re.Match[bytes]) -> bytes:
        if found[1]:
            return bytes([int(found[1], 16)])
        return b"\n" if found[0] == rb"\n" else found[0][1:]

    return Path(os.fsdecode(re.sub(rb"\\x([0-9a-f]{2})|\\.|%%|\$\$", plain, os.fsencode(quoted))))
