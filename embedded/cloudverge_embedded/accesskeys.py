"""The options that name a service of S3, and the files in which users give its access key."""

import csv
import re
from contextlib import suppress
from pathlib import Path
from typing import Annotated, Final

import typer

from cloudverge_host.clusterfolder import expanded
from cloudverge_protocol.errors import Code, Refused, file_error
from cloudverge_protocol.typed import encoding_of

_SECRET_FILE_BYTES_MAX: Final = 64 * 1024
_VALUE: Final = r"""["']?[ \t]{0,99}[=:][ \t]{0,99}["']?([^\s"',;]+)"""
_KEY_ID: Final = re.compile(rf"access[_ ]?key(?:[_ ]?id)?{_VALUE}", re.I)
_SECRET: Final = re.compile(rf"secret[_ ]?(?:access[_ ]?)?key{_VALUE}", re.I)
_SESSION: Final = re.compile(rf"(?:session|security)[_ ]?token{_VALUE}", re.I)
_PAIR: Final = re.compile(r"(?:access key id[,;]secret access key\s+)?([^\s:,;=]+)[:,;]([^\s:,;]+)", re.I)
_COLUMNS: Final = ("access key id", "secret access key")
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
    lines = (line.strip() for line in re.sub(r"[^\S\n\t]", " ", text).split("\n"))
    text = _default_profile("\n".join(line for line in lines if line and not line.startswith(("#", ";"))))
    if {*_SESSION.findall(text)} - {"null"}:
        raise Refused(
            Code.INVALID,
            f"{name} has a temporary access key (with a session token), which expires within hours: create a "
            "permanent one",
        )
    key_ids, found_secrets = _in_table(text) or _in_settings(text)
    if len(key_ids) != 1 or len(found_secrets) != 1:
        fault = (
            "several access keys, and no single one in a profile [default]"
            if len(key_ids) > 1
            else "no complete access key"
        )
        raise Refused(Code.INVALID, f"{name} has {fault}: {_TWO_LINES}")
    key_id, secret = key_ids.pop(), found_secrets.pop()
    if not (key_id.isascii() and (key_id + secret).isprintable()) or "\ufffd" in secret:
        raise Refused(
            Code.INVALID,
            f"the access key in {name} has invalid characters, such as colour codes: {_TWO_LINES}",
        )
    return key_id, secret


def _default_profile(text: str) -> str:
    """As in the tools of AWS. Without such a profile, the whole file must have only one key."""
    found = re.search(r"(?ms)^\[ ?(?:profile )?default ?\](.*?)(?=^\[|\Z)", text)
    return found[1] if found and _SECRET.search(found[1]) else text


def _in_table(text: str) -> tuple[set[str], set[str]] | None:
    """None if the text is no CSV file with the columns of AWS's console."""
    lines = text.split("\n")[text.lower().startswith("sep=") :]
    for delimiter in ",;\t":
        with suppress(csv.Error, ValueError):
            header, *rows = csv.reader(lines, delimiter=delimiter, skipinitialspace=True)
            places = [[cell.strip().lower() for cell in header].index(each) for each in _COLUMNS]
            whole = [row for row in rows if len(row) > max(places)]
            key_ids, found_secrets = ({row[at].strip() for row in whole} - {""} for at in places)
            return key_ids, found_secrets
    return None


def _in_settings(text: str) -> tuple[set[str], set[str]]:
    text = re.sub(
        r'"[ \t]{0,99}:\s{0,99}[{\[]', '"', text
    )  # in JSON, "AccessKey" names the object around the key
    key_ids, found_secrets = {*_KEY_ID.findall(_SECRET.sub("", text))}, {*_SECRET.findall(text)}
    if not key_ids and not found_secrets and (pair := _PAIR.fullmatch(text.strip())):
        return {pair[1]}, {pair[2]}
    return key_ids, found_secrets


def secret_text(path: Path) -> str:
    """The text in a small file of a user, whatever editor has made it."""
    try:
        with expanded(path).open("rb") as file:
            data = file.read(_SECRET_FILE_BYTES_MAX)
    except OSError as error:
        raise file_error(error, f"{path} cannot be read") from None
    return "\n".join(data.decode(encoding_of(data), errors="replace").splitlines())
