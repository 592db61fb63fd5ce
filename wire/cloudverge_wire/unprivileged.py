"""Starts a server without root: ``python -m cloudverge_wire.unprivileged USER HOME NAMES PORTS COMMAND...``.

The process begins as root, gives the data folder to the user, becomes that user, and executes the server, all under one
pid. The supervisor does not hand the folder over itself, because that takes long for a large folder.
"""

import os
import sys
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Final

from cloudverge_host.caps import TINY_CAPS
from cloudverge_wire.handover import hand_over
from cloudverge_wire.serviceusers import NO_HOME, User, become, find_user

_LOW, _HIGH = "low-ports", "high-ports"
_FOR_ALL: Final = (
    "PATH", "LANG", "LC_", "TZ", "TMPDIR", "PYTHON", "LD_", "MALLOC_", "FAKETIME", "OPENSSL_", "SSL_CERT_",
    "CLOUDVERGE_LOG", TINY_CAPS,
)  # fmt: skip
# Only auth gets these variables, because the URL of a proxy can contain a password.
_PROXIES: Final = ("HTTPS_PROXY", "HTTP_PROXY", "NO_PROXY")


def command_as(
    user: User, home: Path, names: Sequence[str], command: Sequence[str], *, binds_low_ports: bool = False
) -> list[str]:
    """The command that runs ``command`` as ``user``. ``names``: see ``hand_over``."""
    own = [user.name, str(home), ",".join(names), _LOW if binds_low_ports else _HIGH]
    return [sys.executable, "-P", "-m", "cloudverge_wire.unprivileged", *own, *command]


def environment_for(server: str, ours: Mapping[str, str]) -> dict[str, str]:
    """The variables that a server, such as ``web``, may see. Pure.

    Root's environment has secrets, such as CLOUDVERGE_DSN.
    """
    allowed = (*_FOR_ALL, f"CLOUDVERGE_{server.upper()}_", *(_PROXIES if server == "auth" else ()))
    # HOME must not be a folder to which the server can write. Python loads code from there, and this process starts as
    # root.
    return {name: value for name, value in ours.items() if name.upper().startswith(allowed)} | {
        "HOME": NO_HOME
    }


def main(arguments: list[str]) -> None:
    """Become the server, or exit with a message. It never returns."""
    name, home, names, ports, *command = arguments
    user = find_user(name)
    if user is None:
        sys.exit(f"the user {name} has been deleted: stop the servers and start them again, which creates it")
    try:
        hand_over(Path(home), user, names.split(","))
        become(user, binds_low_ports=ports == _LOW)
        os.chdir(home)
        os.execv(command[0], command)  # noqa: S606  no shell is needed
    except OSError as error:
        sys.exit(f"the server of {home} cannot start as the user {name}: {error}")


if __name__ == "__main__":
    main(sys.argv[1:])
