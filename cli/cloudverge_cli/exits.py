"""Converts errors of all commands to an exit code and one line on stderr.

| exit | meaning |
|---|---|
| 0 | success |
| 1 | refused: impossible, or not permitted; or an extra is not installed |
| 2 | wrong usage: an unknown command or flag, or a missing argument |
| 3 | cv status --check has found a problem |
| 4 | no space: a quota or the disks are full |
| 5 | stored data is damaged or missing |
| 6 | protocol error: another version or another cluster |
| 7 | a server cannot be reached, or cannot prove its identity |
| 130 | interrupted |

A missing right has the same code as other refusals. Servers often do not tell which of the two it was, so that
callers cannot find out what exists. ``cv doctor`` has meanings of its own for 3 and 4.
"""

import importlib.util
import io
import json
import sys
lazy import shlex
lazy from importlib.metadata import distribution

from cloudverge_protocol.errors import (
    ChunkFault,
    CloudVergeError,
    Denied,
    NoRoom,
    ProtocolFault,
    Refused,
    Unavailable,
    file_error,
)
from cloudverge_protocol.terminaltext import clean_lines
lazy from cloudverge_host.systemd import is_packaged

WRONG_USAGE = 2
PROBLEM_FOUND = 3
INTERRUPTED = 130
_EXITS: tuple[tuple[type[CloudVergeError], int], ...] = (
    (Refused, 1),
    (Denied, 1),
    (NoRoom, 4),
    (ChunkFault, 5),
    (ProtocolFault, 6),
    (Unavailable, 7),
)
_EXTRA_OF_ROOM = {
    "cloudverge_cli": "mount",
    "cloudverge_client": "client",
    "cloudverge_csi": "csi",
    "cloudverge_mount": "mount",
    "cloudverge_embedded": "embedded",
    "cloudverge_embedded.join": "server",
    "cloudverge_offsite": "embedded",
    "cloudverge_web": "web",
}


def exit_code(error: CloudVergeError) -> int:
    """The exit code of the table above."""
    return next((code for kind, code in _EXITS if isinstance(error, kind)), 1)


def report(program: str, error: CloudVergeError | OSError) -> int:
    """Print the error that has ended a command; returns the exit code."""
    fault = error if isinstance(error, CloudVergeError) else file_error(error)
    return complain(program, fault.message, exit_code(fault))


def complain(program: str, message: str, code: int) -> int:
    """Print an error; returns the exit code."""
    print(f"{program}: {clean_lines(message, sys.argv)}", file=sys.stderr)
    return code


def print_any_name() -> None:
    """Let stdout take file names, which can have any bytes, in every locale."""
    if isinstance(sys.stdout, io.TextIOWrapper):
        sys.stdout.reconfigure(errors="surrogateescape")


def is_foreign(error: ModuleNotFoundError) -> bool:
    """Whether a library is missing. If a module of ours is missing, this is a bug."""
    return not (error.name or "cloudverge").startswith("cloudverge")


def missing_extra(command: str, module: str, missing: str | None) -> str:
    """The message for a command whose library is not installed."""
    if is_packaged():
        return f"{command} needs the package cloudverge-server, which is not installed: install it with apt"
    extra = _EXTRA_OF_ROOM.get(module) or _EXTRA_OF_ROOM.get(module.partition(".")[0], "server")
    install = f'{_installer()} "cloudverge[{extra}]{_origin()}"'
    return f"{command} needs {missing}, which is not installed: {install}"


def _installer() -> str:
    """The command that installs in this program's environment, which need not be the active one, nor have pip."""
    python = shlex.quote(sys.executable)
    if importlib.util.find_spec("pip") is not None:
        return f"{python} -m pip install"
    if _noted("INSTALLER").strip() == "uv":
        return f"uv pip install --python {python}"
    return f"pip --python {python} install"


def _noted(name: str) -> str:
    """A file that the installer has written about our package; "" if there is none."""
    return distribution("cloudverge").read_text(name) or ""


def _origin() -> str:
    """The clone or wheel from which this program was installed, for pip; "" if it was an index."""
    recorded = _noted("direct_url.json")
    origin = json.loads(recorded) if recorded else {}
    url = origin.get("url", "")
    if vcs := origin.get("vcs_info"):  # the same commit, so that adding an extra is not an upgrade
        url = url.replace("file:///", "file://localhost/", 1)  # pip 23 refuses such a URL without a host
        url = f"{vcs['vcs']}+{url}@{vcs['commit_id']}"
    if folder := origin.get("subdirectory"):
        url += f"#subdirectory={folder}"
    return f" @ {url}" if url else ""
