"""Reads tables from a dump of the database. This needs the program ``pg_restore``, but no running PostgreSQL."""

import codecs
import os
import re
import sqlite3
import subprocess
import tempfile
from collections.abc import Iterable, Iterator, Mapping, Sequence
from pathlib import Path
from typing import Final

from cloudverge_embedded.backup.dumps import reader_of
from cloudverge_embedded.binaries import Binaries, installed, parse_version
from cloudverge_host import strictpath
from cloudverge_protocol.errors import Code, ProtocolFault

NULL: Final = b"\\N"
_COPY: Final = re.compile(rb"COPY (\S+) \((.*)\) FROM stdin;\n")
_CLIENT_FOLDERS: Final = "usr/lib/postgresql/*/bin"
_VERSION_WITHIN_S: Final = 10


class Dump:
    """A file of ``pg_dump --format=custom``. Raises Unavailable if no program here can read it."""

    def __init__(self, path: Path, binaries: Binaries | None = None) -> None:
        self.path, self._binaries = path, binaries or reader_of(path, _clients(), None)

    def rows(self, columns: Mapping[str, Sequence[str]]) -> Iterator[tuple[str, list[bytes]]]:
        """The table and the wanted fields of each row, in the text form of COPY. Missing columns are ``NULL``."""
        tables = [f"--table={name.partition('.')[2]}" for name in columns]
        command = [self._binaries.program("pg_restore"), "--data-only", "--file=-", *tables, str(self.path)]
        with (
            tempfile.TemporaryFile() as errors,
            subprocess.Popen(
                command, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=errors
            ) as process,
        ):
            assert process.stdout is not None
            yield from _parsed(process.stdout, columns)
            if process.wait():
                errors.seek(0)
                said = errors.read().decode(errors="replace").strip()[-2000:]
                raise ProtocolFault(Code.INVALID, f"{self.path} is damaged: use another backup\n{said}")


def _parsed(
    lines: Iterable[bytes], columns: Mapping[str, Sequence[str]]
) -> Iterator[tuple[str, list[bytes]]]:
    table, positions = "", list[int]()
    for line in lines:
        if not table:
            if start := _COPY.fullmatch(line):
                table, names = start[1].decode(), start[2].decode().replace('"', "").split(", ")
                positions = [names.index(name) if name in names else -1 for name in columns.get(table, ())]
        elif line == b"\\.\n":
            table = ""
        elif positions:
            fields = [*line[:-1].split(b"\t"), NULL]
            yield table, [fields[position] for position in positions]


def text_in(field: bytes) -> str:
    """The value of a column of the type text."""
    return _unescaped(field).decode(errors="replace")


def bytes_in(field: bytes) -> bytes:
    """The value of a column of the type bytea, in either of its two output formats."""
    return bytes.fromhex(field[3:].decode()) if field.startswith(b"\\\\x") else _unescaped(_unescaped(field))


def _unescaped(field: bytes) -> bytes:
    return codecs.decode(field, "unicode_escape").encode("latin-1")


def scratch_database(schema: str) -> sqlite3.Connection:
    """A database in a file without a name, in ``TMPDIR``. One thread at a time may use it."""
    database = sqlite3.connect("", check_same_thread=False)
    try:
        database.executescript(f"pragma journal_mode = off; pragma synchronous = off; {schema}")
    except sqlite3.Error:
        database.close()
        raise
    return database


def _clients() -> Iterator[Binaries]:
    """The candidates for reading a dump: complete installations of PostgreSQL, then any ``pg_restore``."""
    yield from installed(None, None)
    for folder in (
        *sorted(strictpath.glob(Path("/"), _CLIENT_FOLDERS), reverse=True),
        *map(Path, os.get_exec_path()),
    ):
        try:
            command = [str(folder / "pg_restore"), "--version"]
            said = subprocess.run(command, capture_output=True, text=True, timeout=_VERSION_WITHIN_S)
        except OSError, subprocess.TimeoutExpired:
            continue
        if version := parse_version(said.stdout):
            yield Binaries(folder, version)
