"""The options that name a service of S3, and the files in which users give its access key."""

import configparser
import csv
import io
import json
from collections.abc import Iterable
from pathlib import Path
from typing import Annotated, Final

import typer
lazy from dotenv.parser import parse_stream

from cloudverge_host.clusterfolder import expanded
from cloudverge_protocol.errors import Code, Refused, file_error

type Settings = list[tuple[str, str]]  # names and values; a name can occur several times

_SECRET_FILE_BYTES_MAX: Final = 64 * 1024
# How the names of the three values end, without case and separators: as in AWS_ACCESS_KEY_ID or "Access key ID".
_KEY_ID: Final = ("accesskeyid", "accesskey")
_SECRET: Final = ("secretaccesskey", "secretkey")
_SESSION: Final = ("sessiontoken", "securitytoken")
_TWO_LINES: Final = "write the two lines aws_access_key_id=ID and aws_secret_access_key=SECRET"

Endpoint = Annotated[
    str, typer.Option(metavar="URL", help="The address of the S3 service.", show_default="Amazon's")
]
Region = Annotated[
    str, typer.Option(metavar="NAME", help="The region of the bucket.", show_default="us-east-1")
]
CredentialsFile = Annotated[
    Path | None,
    typer.Option(
        metavar="FILE", help="A file with the lines aws_access_key_id=ID and aws_secret_access_key=SECRET."
    ),
]


def read_credentials(path: Path) -> tuple[str, str]:
    """The access key in a file of AWS's tools or console, of environment variables, or with ``ID:SECRET``."""
    return credentials_in(secret_text(path), str(path))


def credentials_in(text: str, name: str) -> tuple[str, str]:
    """The same for the text of the file with this name. Raises Refused. Pure."""
    try:
        settings = _settings_in([line.strip() for line in text.splitlines() if line.strip()])
    except ValueError, RecursionError, csv.Error, configparser.Error:
        # The messages of the parsers quote the file, and so its secret.
        raise Refused(Code.INVALID, f"{name} is not a valid JSON, CSV or INI file: {_TWO_LINES}") from None
    if _values(settings, _SESSION):
        raise Refused(
            Code.INVALID,
            f"{name} has a temporary access key (with a session token), which expires within hours: create a "
            "permanent one",
        )
    key_ids, found_secrets = _values(settings, _KEY_ID, but_not=_SECRET), _values(settings, _SECRET)
    if len(key_ids) != 1 or len(found_secrets) != 1:
        fault = (
            "several access keys, and no single one in a profile [default]"
            if len(key_ids) > 1
            else "no complete access key"
        )
        raise Refused(Code.INVALID, f"{name} has {fault}: {_TWO_LINES}")
    key_id, secret = key_ids.pop(), found_secrets.pop()
    # The parser of INI keeps quotes, and that of NAME=VALUE keeps a semicolon with all that follows it.
    has_syntax = (
        ";" in key_id or " ;" in secret or secret.endswith(";") or {key_id[0], secret[0]} & {"'", '"'}
    )
    if has_syntax or not (key_id.isascii() and (key_id + secret).isprintable()) or "\ufffd" in secret:
        raise Refused(
            Code.INVALID,
            f"the access key in {name} has invalid characters, such as quotes, a comment or colour codes: {_TWO_LINES}",
        )
    return key_id, secret


def _values(
    settings: Iterable[tuple[str, str]], endings: tuple[str, ...], but_not: tuple[str, ...] = ()
) -> set[str]:
    """The values whose names have one of these endings."""
    named = (("".join(filter(str.isalnum, name)).lower(), value.strip()) for name, value in settings)
    return {value for name, value in named if value and name.endswith(endings) and not name.endswith(but_not)}


def _settings_in(lines: list[str]) -> Settings:
    lines = [line for line in lines if not line.startswith(("#", ";"))]
    text = "\n".join(lines)
    if text.startswith("{"):
        return _in_json(text)
    if text.startswith("["):
        return _in_profiles(text)
    if table := _in_table(text):
        return table
    key_id, _, secret = text.partition(":")
    if secret and len(text.split()) == 1 and "=" not in key_id:
        return [(_KEY_ID[0], key_id), (_SECRET[0], secret)]
    return [(each.key, each.value) for each in parse_stream(io.StringIO(text)) if each.key and each.value]


def _in_json(text: str) -> Settings:
    """The texts of all objects, because AWS wraps the key in an object whose name depends on the command."""
    pairs: list[tuple[str, object]] = []
    json.loads(text, object_pairs_hook=pairs.extend)
    return [(name, value) for name, value in pairs if isinstance(value, str)]


def _in_profiles(text: str) -> Settings:
    """The profile "default", as in the tools of AWS. Without one, the whole file must have only one key."""
    parser = configparser.ConfigParser(interpolation=None, inline_comment_prefixes=("#", ";"))
    parser.read_string(text)
    default = [each for name in parser if name.split()[-1:] == ["default"] for each in parser.items(name)]
    return default if _values(default, _SECRET) else [each for name in parser for each in parser.items(name)]


def _in_table(text: str) -> Settings:
    """Empty unless a line has the column headings of AWS's console. Spreadsheets change the delimiter."""
    for delimiter in ",;\t":
        rows = csv.reader(io.StringIO(text), delimiter=delimiter, skipinitialspace=True)
        for header in rows:
            if {"access key id", "secret access key"} <= {" ".join(cell.lower().split()) for cell in header}:
                return [each for row in rows for each in zip(header, row, strict=False)]
    return []


def secret_text(path: Path) -> str:
    """The text in a small file of a user, whatever editor has made it."""
    try:
        with expanded(path).open("rb") as file:
            data = file.read(_SECRET_FILE_BYTES_MAX)
    except OSError as error:
        raise file_error(error, f"{path} cannot be read") from None
    return data.decode(json.detect_encoding(data), errors="replace")
