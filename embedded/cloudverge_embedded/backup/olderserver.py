"""Restores a dump into a server that is older than the programs which can read the dump.

From version 17 on, ``pg_restore`` begins with ``SET transaction_timeout``, which older servers refuse. It has no option
to leave that out, so its SQL goes through ``psql`` without this line. Likewise, version 14 has no unlogged sequences.
"""

import shutil
import signal
import subprocess
import tempfile
from collections.abc import Sequence
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import IO, Final

from cloudverge_embedded.backup.make import client_access
from cloudverge_embedded.binaries import Binaries
from cloudverge_embedded.processes import leash
from cloudverge_protocol.errors import Code, Unavailable

_SETTING_SINCE: Final = 17
_UNLOGGED_SINCE: Final = 15
_UNLOGGED: Final = b"CREATE UNLOGGED SEQUENCE "
_SETTING: Final = b"SET transaction_timeout = 0;\n"
_PSQL_OPTIONS: Final = ("--no-psqlrc", "--quiet", "--no-password", "--set=ON_ERROR_STOP=1")


def needs_psql(server_major: int, binaries: Binaries) -> bool:
    """Whether the server may refuse the SQL of these programs."""
    return any(server_major < since <= binaries.version[0] for since in (_SETTING_SINCE, _UNLOGGED_SINCE))


def restore_through_psql(
    binaries: Binaries, options: Sequence[str], dsn: str, dump: Path, server_major: int
) -> None:
    """Restore all or nothing; raises Unavailable with the end of the programs' output.

    The COMMIT must come from pg_restore. With its own ``--single-transaction``, psql would commit a script that ends
    early.
    """
    shown, environment = client_access(dsn)
    read = [binaries.program("pg_restore"), *options, "--single-transaction", "--file=-", str(dump)]
    write = [binaries.program("psql"), *_PSQL_OPTIONS, "--dbname", shown]
    with tempfile.TemporaryFile() as errors:

        def start(command: list[str], stdin: int, stdout: int) -> subprocess.Popen[bytes]:
            tied = leash(signal.SIGKILL)
            return subprocess.Popen(
                command, stdin=stdin, stdout=stdout, stderr=errors, env=environment, preexec_fn=tied
            )

        # A broken pipe means that psql has ended. Its error is reported below.
        with suppress(BrokenPipeError), ExitStack() as running:
            try:
                reader = running.enter_context(start(read, subprocess.DEVNULL, subprocess.PIPE))
                writer = running.enter_context(start(write, subprocess.PIPE, subprocess.DEVNULL))
            except OSError as error:
                raise Unavailable(Code.UNAVAILABLE, f"the restore could not be started: {error}") from error
            assert reader.stdout is not None
            assert writer.stdin is not None
            _copy_for(server_major, reader.stdout, writer.stdin)
        if writer.wait() or reader.wait():
            errors.seek(0)
            said = errors.read().decode(errors="replace").strip()[-2000:]
            raise Unavailable(Code.UNAVAILABLE, f"the restore failed:\n{said}")


def _copy_for(server_major: int, script: IO[bytes], target: IO[bytes]) -> None:
    """Copy the SQL script, without the statements that the server would refuse.

    Only the lines before the first COPY are changed, because table data could contain the same lines.
    """
    for line in script:
        if server_major < _UNLOGGED_SINCE and line.startswith(_UNLOGGED):
            target.write(line.replace(_UNLOGGED, b"CREATE SEQUENCE "))
        elif line != _SETTING:
            target.write(line)
        if line.startswith(b"COPY "):
            break
    shutil.copyfileobj(script, target)
