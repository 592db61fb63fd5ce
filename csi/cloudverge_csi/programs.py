"""Runs cvmount, cvumount and mount. All functions raise Unavailable with the message of the program."""

import os
import secrets
import subprocess
from collections.abc import Sequence
from pathlib import Path
from typing import Final

import structlog

from cloudverge_host import strictpath, systemd
from cloudverge_protocol.errors import Code, Unavailable

LIMIT_S: Final = 45.0  # the kubelet gives a call two minutes, and a call may run two programs

_log = structlog.get_logger()


def cvmount(name: str, arguments: Sequence[str]) -> None:
    """Returns when the mount serves. It has a session of its own, and under systemd a unit, so it outlives the driver.

    ``name`` must be fit for a unit. The arguments go through xargs, because some versions of systemd-run expand ``$``.
    """
    command = ["xargs", "-0", str(systemd.own_programs() / "cvmount")]
    if strictpath.exists(systemd.RUNS):
        unit = (
            f"cloudverge-volume-{name}-{secrets.token_hex(4)}"  # the unit of an ended mount may still exist
        )
        scope = ["systemd-run", "--scope", "--quiet", "--collect", f"--unit={unit}"]
        command = [*scope, "--property=After=network.target", *command]
    _run("cvmount", command, b"\0".join(map(os.fsencode, arguments)))


def cvumount(mountpoint: Path, *, force: bool = False) -> None:
    """Without ``force``, wait for the uploads. The mount stays if they take too long."""
    program = systemd.own_programs() / "cvumount"
    _run("cvumount", [str(program), *(["--force"] if force else []), str(mountpoint)])


def bind(source: Path, target: Path, *, read_only: bool) -> None:
    """Show ``source`` at ``target``, too."""
    options = ["-o", "ro,nosuid,nodev"] if read_only else []  # any option replaces those of the source
    _run("mount", ["mount", "--bind", *options, str(source), str(target)])


def _run(program: str, command: Sequence[str], given: bytes = b"") -> None:
    try:
        ended = subprocess.run(command, input=given, capture_output=True, timeout=LIMIT_S, check=False)
    except subprocess.TimeoutExpired:
        raise Unavailable(Code.TIMEOUT, f"{program} has not finished within {LIMIT_S:g} s") from None
    said = ended.stderr.decode(errors="replace").strip()
    if ended.returncode:
        raise Unavailable(Code.UNAVAILABLE, said or f"{program} has failed with status {ended.returncode}")
    if said:  # such as the place of changes that the servers have refused
        _log.warning(said)
