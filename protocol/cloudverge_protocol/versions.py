"""Programs talk to each other only if they have the same ``PROTOCOL_VERSION``. Pure.

A HELLO names the version, and so do a header of each HTTP request and answer, and each request on the control socket of
a mount. A mismatch is an ``Unavailable`` error: the request was not wrong, and succeeds after an upgrade. So a mount
works offline meanwhile, and keeps its unsent changes.
"""

from collections.abc import Mapping
from typing import Final

from cloudverge_protocol.errors import Code, Unavailable
from cloudverge_protocol.ids import PROTOCOL_VERSION, UNNAMED_VERSION

HEADER: Final = "cloudverge-protocol"
HEADERS: Final = frozendict({HEADER: str(PROTOCOL_VERSION)})


def mismatch(caller: int, server: int, name: str = "the server") -> Unavailable:
    """The error for the user of the calling program. It says which side to upgrade."""
    advice = (
        "upgrade CloudVerge on this machine, then restart its mounts and servers"
        if caller < server
        else "upgrade CloudVerge on that server, and restart it"
    )
    return Unavailable(
        Code.VERSION, f"{name} speaks protocol version {server}, and this program version {caller}: {advice}"
    )


def version_in(header: str | None) -> int:
    """The version that a value of ``HEADER`` names."""
    return int(header) if header and header.isdecimal() and len(header) < 10 else UNNAMED_VERSION


def mismatch_in(name: str, headers: Mapping[str, str]) -> Unavailable | None:
    """The error if the server ``name`` has answered with another version.

    Only JSON counts, because the error page of a proxy says nothing about the server behind it.
    """
    version = version_in(headers.get(HEADER))
    if version != PROTOCOL_VERSION and headers.get("content-type") == "application/json":
        return mismatch(PROTOCOL_VERSION, version, name)
    return None


def check_answer(name: str, headers: Mapping[str, str]) -> None:
    """Raise the error of ``mismatch_in``."""
    if error := mismatch_in(name, headers):
        raise error
