"""Finds programs that can restore a dump, and checks the dump with them, before a cluster is stopped for it."""

import os
import re
import subprocess
from collections.abc import Iterable
from pathlib import Path
from typing import Final

from cloudverge_embedded.backup.folders import MAKING_LIMIT_S
from cloudverge_embedded.binaries import Binaries, how_to_install
from cloudverge_protocol.errors import Code, ProtocolFault, Unavailable, file_error

_HEADER_BYTES: Final = 1024
# The header ends with the versions of the server and of pg_dump, each after a sign byte and a length of four bytes.
# They are parsed here, because a pg_restore that is too old for the dump cannot print them.
_VERSIONS: Final = re.compile(rb"PGDMP.*?\0.\0{3}\d\d[.a-z][ -~]*\0.\0{3}(\d\d)[.a-z]", re.DOTALL)


def reader_of(dump: Path, candidates: Iterable[Binaries], current: int | None) -> Binaries:
    """The first candidate that is new enough for a dump; if possible, one that is not older than ``current``."""
    try:
        with dump.open("rb") as file:
            header = _VERSIONS.match(file.read(_HEADER_BYTES))
    except OSError as error:
        raise file_error(error, f"{dump} cannot be read") from error
    if header is None:
        raise ProtocolFault(Code.INVALID, f"{dump} is damaged: restore another backup")
    major = int(header[1])
    able = [each for each in candidates if each.version[0] >= major]
    if not able:
        raise Unavailable(
            Code.UNAVAILABLE,
            f"{dump} needs PostgreSQL {major} or newer, which is not installed. {how_to_install(major)}",
        )
    return next((each for each in able if each.version[0] >= (current or 0)), able[0])


def check_dump(dump: Path, binaries: Binaries) -> None:
    """Read the whole dump; raises ProtocolFault if it is damaged."""
    command = [binaries.program("pg_restore"), "--file", os.devnull, str(dump)]
    try:
        done = subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, timeout=MAKING_LIMIT_S)
    except (OSError, subprocess.TimeoutExpired) as error:
        raise Unavailable(Code.UNAVAILABLE, f"pg_restore did not run: {error}") from error
    if done.returncode:
        said = done.stderr.decode(errors="replace").strip()[-2000:]
        raise ProtocolFault(Code.INVALID, f"{dump} is damaged: restore another backup\n{said}")
