"""The options that name a service of S3, and the files in which users give its access key."""

import codecs
import re
from pathlib import Path
from typing import Annotated, Final

import typer

from cloudverge_protocol.errors import Code, Refused, file_error

_SECRET_FILE_BYTES_MAX: Final = 64 * 1024
_VALUE: Final = r"""["']?[ \t]*[=:][ \t]*["']?([^\s"',;]+)"""
_KEY_ID: Final = re.compile(rf"access[_ ]?key(?:[_ ]?id)?{_VALUE}", re.I)
_SECRET: Final = re.compile(rf"secret[_ ]?(?:access[_ ]?)?key{_VALUE}", re.I)
_PAIR: Final = re.compile(r"(?:access key id[,;]secret access key\s+)?([^\s:,;=]+)[:,;]([^\s:,;]+)", re.I)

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
    """The access key in a file of the AWS tools, of environment variables, or with ``ID:SECRET``."""
    text = re.sub(r"(?m)^\s*[#;].*", "", secret_text(path))
    found_secrets = {*_SECRET.findall(text)}
    key_ids = {*_KEY_ID.findall(_SECRET.sub("", text))}
    if len(key_ids) == len(found_secrets) == 1:
        return key_ids.pop(), found_secrets.pop()
    if not key_ids and not found_secrets and (pair := _PAIR.fullmatch(text.strip())):
        return pair[1], pair[2]
    raise Refused(
        Code.INVALID,
        f"{path} has {'several access keys' if len(key_ids) > 1 else 'no complete access key'}: write the two lines "
        "aws_access_key_id=ID and aws_secret_access_key=SECRET",
    )


def secret_text(path: Path) -> str:
    """The text in a small file of a user, whatever editor has made it."""
    try:
        with path.expanduser().open("rb") as file:
            data = file.read(_SECRET_FILE_BYTES_MAX)
    except OSError as error:
        raise file_error(error, f"{path} cannot be read") from None
    is_wide = data.startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE))
    return "\n".join(data.decode("utf-16" if is_wide else "utf-8-sig", errors="replace").splitlines())
