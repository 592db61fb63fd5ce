"""A node that runs a metaserver instead of a chunkserver: ``cv join --metaserver``.

It enrols like a storage node, and then exchanges a second code for the secrets of a metaserver. This module is also
the process that ``cv join`` starts: it renews the certificate, and keeps the metaserver running in a ``Fleet``,
because one that was replaced, or whose settings have changed, stops itself.
"""

import math
import os
import signal
import ssl
import sys
import time
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Final

import msgspec

from cloudverge_embedded.child import OWN_STDERR, Child
from cloudverge_embedded.children import Fleet
from cloudverge_embedded.logs import log_event
from cloudverge_embedded.plan import ChildSpec, ReadyFile
from cloudverge_embedded.settings import Restart
from cloudverge_host import strictpath
from cloudverge_host.nodefolder import Node, NodeFolder
from cloudverge_host.serverfolder import lock_folder
from cloudverge_protocol.errors import CloudVergeError, file_error
from cloudverge_wire.enrolment import Enrolled, Renewal, ask
from cloudverge_wire.listen import TlsFiles, bracketed
from cloudverge_wire.logging import set_up_logging

PORTS: Final = (7570, 7600)  # those of the further metaservers of cv up
RENEW_EVERY_S: Final = 3600.0
STOP_WITHIN_S: Final = 20.0
_SIGNALS: Final = (signal.SIGTERM, signal.SIGINT, signal.SIGCHLD)
_TICK_S: Final = 0.2


class Secrets(msgspec.Struct, frozen=True):
    """What the cluster gives a new metaserver."""

    dsn: str
    join_token: str

    def __repr__(self) -> str:
        return "Secrets()"


class _Listed(msgspec.Struct):
    name: str
    is_reached: bool


class _Certified(msgspec.Struct):
    certificate: str


class _Named(msgspec.Struct):
    url: str


def _answering(auth_url: str, first_url: str, authority: str, token: str) -> str:
    """The URL of a metaserver that answers, or else of the first one."""
    with suppress(CloudVergeError):
        further = _ask(authority, token, f"{auth_url}/v1/metaservers", list[_Named])[1:]
        for url in (first_url, *(each.url for each in further)) if further else ():
            with suppress(CloudVergeError):
                _ask(authority, token, f"{url}/healthz", object)
                return url
    return first_url


def fetch_secrets(auth_url: str, enrolled: Enrolled, authority: str, code: str) -> Secrets:
    """Exchange the code of ``cv add-node --metaserver``."""
    server = _answering(auth_url, enrolled.metaserver_url, authority, enrolled.join_token)
    url = f"{server}/v1/servers/metaservers/secrets"
    return _ask(authority, enrolled.join_token, url, Secrets, {"code": code})


def name_of(node: Node) -> str:
    """The name of the metaserver in its cluster."""
    return f"{bracketed(node.host)}:{node.frame_port}"


def supervisor_command(place: NodeFolder, node: Node) -> list[str]:
    """The command that keeps the metaserver running. It has all options, because it may not read ``node.json``."""
    return [
        sys.executable,
        "-P",
        "-m",
        "cloudverge_embedded.metaservernode",
        str(place.root),
        *_options(place, node),
    ]


def _options(place: NodeFolder, node: Node) -> list[str]:
    options = {
        "--auth-url": node.auth_url,
        "--host": node.host,
        "--name": name_of(node),
        "--cluster-id": node.cluster,
        "--dsn-file": place.dsn,
        "--join-token-file": place.join_token,
        "--mark-file": place.data / "mark.json",
        "--port": node.port,
        "--frame-port": node.frame_port,
        "--tls-ca": place.authority,
        "--tls-certificate": place.certificate,
        "--tls-key": place.key,
        "--ready-file": place.ready,
    }
    return [str(part) for option in options.items() for part in option]


def trouble_of(node: Node, authority: str, join_token: str) -> str:
    """Why a metaserver that has started gets no work; "" if it does."""
    server = _answering(node.auth_url, node.metaserver_url, authority, join_token)
    listed = _ask(authority, join_token, f"{server}/v1/servers/metaservers", list[_Listed])
    mine = next((each for each in listed if each.name == name_of(node)), None)
    if mine is None:
        return "this metaserver waits: install the same version of CloudVerge as on the cluster's machine"
    if mine.is_reached:
        return ""
    return (
        f"the cluster cannot connect to {node.host}, so this metaserver gets no work yet: "
        f"open the ports {node.frame_port} and {node.port} in the firewall"
    )


def _ask[T](authority: str, token: str, url: str, reply: type[T], body: dict[str, str] | None = None) -> T:
    return ask(ssl.create_default_context(cadata=authority), url, reply, body, token)


def renew(place: NodeFolder, auth_url: str, host: str) -> None:
    """Get a new certificate if the old one expires soon. The listeners load it by themselves."""
    renewal = Renewal(TlsFiles(place.authority, place.certificate, place.key), host)
    if request := renewal.request():
        authority, token = place.authority.read_text(), place.join_token.read_text().strip()
        try:
            made = _ask(
                authority,
                token,
                f"{auth_url}/v1/nodes/certificate",
                _Certified,
                {"csr": request, "host": host},
            )
        except CloudVergeError as error:
            print(f"the certificate cannot be renewed: {error.message}", file=sys.stderr)
        else:
            renewal.store(made.certificate)


def supervise(spec: ChildSpec, hourly: Callable[[], None]) -> int:
    """Keep a server running until SIGTERM or SIGINT. Returns the exit code, which is 1 if its first start fails."""
    signal.pthread_sigmask(signal.SIG_BLOCK, _SIGNALS)
    fleet = Fleet()
    fleet.follow([spec], Restart.ALWAYS)
    fleet.request()
    server, due_s = fleet.children[spec.name], 0.0
    while True:
        if time.monotonic() >= due_s:
            due_s = time.monotonic() + RENEW_EVERY_S
            hourly()
        was_ready = server.is_ready
        fleet.tick(time.monotonic())
        if fleet.troubles:
            return 1  # the server's own last line has the reason
        if server.is_ready != was_ready:
            log_event(
                "child", name=spec.name, phase=server.phase.name, pid=server.pid, trouble=server.trouble
            )
        received = signal.sigtimedwait(_SIGNALS, RENEW_EVERY_S if server.is_ready else _TICK_S)
        if received is not None and received.si_signo != signal.SIGCHLD:
            fleet.stop(0 if _ends_by_itself(server) else STOP_WITHIN_S)
            return 0


def _ends_by_itself(server: Child) -> bool:
    """Wait for a server that is stopping already, which it shows by removing its ready file.

    systemd and a terminal signal the server, too, and a second signal would end it before it has passed its spaces on.
    """
    assert isinstance(server.spec.ready, ReadyFile)
    time.sleep(_TICK_S)
    if not server.is_ready or strictpath.exists(server.spec.ready.path):
        return False
    signal.sigtimedwait([signal.SIGCHLD], STOP_WITHIN_S)
    return True


def main(arguments: list[str]) -> int | str:
    """``arguments``: the node's folder, then the options of its metaserver. Returns the value for ``sys.exit``."""
    place, options = NodeFolder(Path(arguments[0])), arguments[1:]
    given = dict(zip(options[::2], options[1::2], strict=True))
    command = (sys.executable, "-P", "-m", "cloudverge_metaserver", *options)
    # The metaserver decides how long it waits for the database and for other metaservers.
    spec = ChildSpec(
        "metaserver",
        command,
        ReadyFile(place.ready),
        OWN_STDERR,
        place.data,
        start_limit_s=math.inf,
        environment=dict(os.environ),  # with the variables of PostgreSQL, such as PGSSLROOTCERT
    )
    set_up_logging("supervisor")
    try:
        lock_folder(place.data)  # until this process ends
        return supervise(spec, lambda: renew(place, given["--auth-url"], given["--host"]))
    except CloudVergeError as error:
        return error.message
    except OSError as error:
        return file_error(error).message


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
