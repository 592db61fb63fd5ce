"""Common settings of all servers, from options and environment variables (options have priority).

The settings of a server are a subclass with its ``env_prefix``. The field ``ready_file`` of cloudverge-auth is the
option ``--ready-file`` and the variable CLOUDVERGE_AUTH_READY_FILE. Secrets are never settings, because options are
visible in ``ps``. Settings name the file that contains a secret.
"""

import argparse
import os
import sys
from collections.abc import Sequence
from importlib.metadata import version
from pathlib import Path
from typing import Self, get_args

from pydantic import Field, ValidationError, model_validator
from pydantic.fields import FieldInfo
from pydantic_settings import BaseSettings, SettingsConfigDict, SettingsError

from cloudverge_protocol.refusals import plain_complaint
from cloudverge_wire.earlystart import wait_if_held
from cloudverge_wire.listen import TlsFiles


def settings_config(name: str) -> SettingsConfigDict:
    """The pydantic configuration of the server ``name`` ("auth": cloudverge-auth, CLOUDVERGE_AUTH_...)."""
    return SettingsConfigDict(
        title=f"cloudverge-{name}", env_prefix=f"CLOUDVERGE_{name.upper()}_", frozen=True
    )


class ServerSettings(BaseSettings):
    """Addresses, TLS and the ready file."""

    host: str = Field("127.0.0.1", description="address of the HTTP listener")
    port: int = Field(0, ge=0, le=65535, description="port of the HTTP listener (0: any free one)")
    ready_file: Path | None = Field(
        None, description="file to write when ready: JSON with http, frames and pid"
    )
    insecure: bool = Field(False, description="allow unencrypted connections from other machines")
    tls_ca: Path | None = Field(None, description="the cluster CA's certificate (PEM)")
    tls_certificate: Path | None = Field(None, description="this server's certificate (PEM)")
    tls_key: Path | None = Field(None, description="this server's private key (PEM)")

    @model_validator(mode="after")
    def _check_tls(self) -> Self:
        """With incomplete TLS settings, connections would not be encrypted although the operator wants it."""
        if (self.tls_certificate or self.tls_key) and self.tls is None:
            raise ValueError("--tls-ca, --tls-certificate and --tls-key belong together: one is missing")
        return self

    @property
    def tls(self) -> TlsFiles | None:
        """The TLS files, if all three are given. A server with only the CA encrypts its own requests to other
        servers.
        """
        if self.tls_ca and self.tls_certificate and self.tls_key:
            return TlsFiles(self.tls_ca, self.tls_certificate, self.tls_key)
        return None


class DatabaseSettings(ServerSettings):
    """The same, for servers that use PostgreSQL."""

    dsn_file: Path = Field(
        default_factory=lambda: Path(os.environ.get("CLOUDVERGE_DSN_FILE", "")),
        description="file (0600) that holds the DSN; also CLOUDVERGE_DSN_FILE",
    )
    database_dir: Path | None = Field(
        None, description="a folder on the disk of PostgreSQL; growth is refused when that is almost full"
    )
    database_wal_mb: int = Field(1024, ge=32, description="max_wal_size of PostgreSQL, for --database-dir")

    @model_validator(mode="after")
    def _check_dsn_file(self) -> Self:
        if self.dsn_file == Path():
            raise ValueError("--dsn-file is required")
        return self


def parse[Settings: BaseSettings](kind: type[Settings], argv: Sequence[str] | None = None) -> Settings:
    """The settings from ``argv`` (default: those of the process) and environment. Prints errors and exits with 2."""
    wait_if_held()
    parser = parser_of(kind)
    given = vars(parser.parse_args(argv))
    try:
        return kind(**given)
    except ValidationError as error:
        for fault in error.errors(include_url=False, include_input=False):
            where = f"{_flag(str(fault['loc'][0]))} " if fault["loc"] else ""
            print(f"{parser.prog}: {where}{plain_complaint(fault['msg'])}", file=sys.stderr)
    except SettingsError as error:
        print(f"{parser.prog}: {error}", file=sys.stderr)
    raise SystemExit(2)


def parser_of(kind: type[BaseSettings]) -> argparse.ArgumentParser:
    """A parser with one option per field. Missing options are taken from the environment, then from the default of
    the field.
    """
    parser = argparse.ArgumentParser(
        prog=kind.model_config.get("title"),
        usage="%(prog)s [OPTIONS]",
        description=kind.__doc__,
        epilog="Each option can also be set in the environment, such as --ready-file by "
        f"{kind.model_config.get('env_prefix')}READY_FILE.",
        argument_default=argparse.SUPPRESS,
        allow_abbrev=False,
    )
    parser.add_argument("--version", action="version", version=f"CloudVerge {version('cloudverge')}")
    for name, field in kind.model_fields.items():
        if field.annotation is bool:
            parser.add_argument(
                _flag(name), dest=name, action=argparse.BooleanOptionalAction, help=field.description
            )
        else:
            parser.add_argument(_flag(name), dest=name, metavar=_metavar(name, field), help=_help(field))
    return parser


def _flag(name: str) -> str:
    return f"--{name.replace('_', '-')}"


def _metavar(name: str, field: FieldInfo) -> str:
    choices = [str(choice) for kind in get_args(field.annotation) for choice in get_args(kind)]
    return "|".join(choices) or name.rpartition("_")[2].upper()


def _help(field: FieldInfo) -> str:
    default = None if field.default_factory else field.default
    note = " [required]" if field.is_required() else f" [default: {default}]" if default else ""
    return f"{field.description}{note}".replace("%", "%%")
