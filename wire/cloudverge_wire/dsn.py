"""Connection strings as providers give them out, for asyncpg and for older programs of PostgreSQL.

They are written for a recent libpq. asyncpg would send the parameters that it does not know to the server, which
refuses them.
"""

import itertools
import re
from typing import Final
from urllib.parse import quote, unquote

from cloudverge_host import systemcas
from cloudverge_protocol.errors import Code, Refused

# The servers have time limits and checks of their own. asyncpg cannot bind a password to its TLS connection.
_ONLY_OF_LIBPQ: Final = (
    "channel_binding", "connect_timeout", "keepalives", "keepalives_idle", "keepalives_interval", "keepalives_count",
    "tcp_user_timeout", "fallback_application_name", "gssencmode", "sslcompression", "sslsni", "load_balance_hosts",
)  # fmt: skip
_SETTING: Final = re.compile(r"(\w+) ?= ?(?:'((?:[^'\\]|\\.)*)'|((?:[^\s'\\]|\\.)+))(?:\s+|$)")


def as_url(dsn: str) -> str:
    """The URL for a string such as ``host=db user=ann``. Other texts stay as they are."""
    text, at, found = dsn.strip(), 0, dict[str, str]()
    while setting := _SETTING.match(text, at):
        value = re.sub(r"\\(.)", r"\1", setting[3] or setting[2])
        found[setting[1]], at = quote(value, safe="", errors="surrogateescape"), setting.end()
    if not found or at < len(text):
        return text
    user, password, name = (found.pop(key, "") for key in ("user", "password", "dbname"))
    login = f"{user}:{password}@" if password else user and f"{user}@"
    if address := found.pop("hostaddr", ""):  # asyncpg lacks it
        found.setdefault("host", address)
    if hosts := _hosts(unquote(found.get("host", "")), unquote(found.get("port", ""))):
        found = {key: value for key, value in found.items() if key not in ("host", "port")}
    return _joined(f"postgresql://{login}{hosts}/{name}", found)


def _hosts(hosts: str, ports: str) -> str:
    """Both lists in the form for a URL; "" for sockets and for anything odd, which stay parameters."""
    names, numbers = hosts.split(","), ports.split(",")
    if not re.fullmatch(r"[\w.:,-]+ [0-9,]{0,200}", f"{hosts} {ports}") or len(numbers) not in (
        1,
        len(names),
    ):
        return ""
    pairs = zip(names, itertools.cycle(numbers))
    return ",".join((f"[{name}]" if ":" in name else name) + (port and f":{port}") for name, port in pairs)


def for_libpq(dsn: str) -> str:
    """Before version 16, it takes ``sslrootcert=system`` for the name of a file."""
    return _joined(*_split(dsn))


def for_asyncpg(dsn: str) -> str:
    """Without the parameters that it lacks. Raises Refused."""
    if not _has_clear_login(as_url(dsn)):
        raise Refused(
            Code.INVALID,
            "the password in the DSN has a character that a URL reserves: write / as %2F, ? as %3F, # as %23, "
            "@ as %40, [ as %5B and ] as %5D",
        )
    start, given = _split(dsn)
    if given.get("channel_binding") == "require" and given.get("sslmode", "prefer") in ("prefer", "allow"):
        given["sslmode"] = "require"
    return _joined(start, {key: value for key, value in given.items() if key not in _ONLY_OF_LIBPQ})


def _has_clear_login(url: str) -> bool:
    """Otherwise asyncpg takes a part of the password for the host or the port, and prints it in its error."""
    start, _, query = url.partition("://")[2].partition("?")
    login, at, _ = start.rpartition("@")
    if at:
        return not {*login} & {*"/#@[]"}
    ports = (each.rpartition("]")[2].partition(":")[2] for each in start.partition("/")[0].split(","))
    return "@" not in query.partition("=")[0] and all(port.isdecimal() for port in ports if port)


def _split(dsn: str) -> tuple[str, dict[str, str]]:
    start, _, query = as_url(dsn).partition("?")
    given = dict(each.partition("=")[::2] for each in query.split("&") if each)
    if given.get("sslrootcert") == "system":
        # Anybody can get a certificate from these CAs, so the name must be checked, too.
        given |= {"sslrootcert": quote(systemcas.bundle()), "sslmode": "verify-full"}
    return start, given


def _joined(start: str, given: dict[str, str]) -> str:
    return start + "?" * bool(given) + "&".join(f"{key}={value}" for key, value in given.items())
