"""A node that runs a metaserver instead of a chunkserver: ``cv join --metaserver``.

It enrols like a storage node, and then exchanges a second code for the secrets of a metaserver. This module is also
the process that ``cv join`` starts: it renews the certificate, and starts the metaserver again whenever it ends,
because one that was replaced, or whose settings have changed, stops itself.
"""

import ctypes
import signal
import ssl
import subprocess
import sys
from pathlib import Path
from typing import Final, TypeVar

import httpx
import msgspec

from cloudverge_chunkserver.datafolder import keep_locked
from cloudverge_chunkserver.enrolment import TIMEOUT_S, Enrolled, Renewal
from cloudverge_chunkserver.nodefolder import Node, NodeFolder
from cloudverge_protocol.errors import CloudVergeError, Code, Unavailable
from cloudverge_protocol.refusals import read_answer
from cloudverge_wire.listen import TlsFiles, bracketed

PORTS: Final = (7570, 7600)  # those of the further metaservers of cv up
RESTART_AFTER_S: Final = 2.0
RENEW_EVERY_S: Final = 3600.0
STOP_WITHIN_S: Final = 20.0
_SIGNALS: Final = (signal.SIGTERM, signal.SIGINT, signal.SIGCHLD)
_PR_SET_PDEATHSIG: Final = 1

T = TypeVar("T")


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


def fetch_secrets(enrolled: Enrolled, authority: str, code: str) -> Secrets:
    """Exchange the code of ``cv add-node --metaserver``."""
    url = f"{enrolled.metaserver_url}/v1/servers/metaservers/secrets"
    return _ask(authority, enrolled.join_token, url, Secrets, {"code": code})


def name_of(node: Node) -> str:
    """The name of the metaserver in its cluster."""
    return f"{bracketed(node.host)}:{node.frame_port}"


def keeper_command(place: NodeFolder, node: Node) -> list[str]:
    """The command that keeps the metaserver running."""
    return [
        sys.executable,
        "-P",
        "-m",
        "cloudverge_chunkserver.metaservernode",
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
    listed = _ask(authority, join_token, f"{node.metaserver_url}/v1/servers/metaservers", list[_Listed])
    mine = next((each for each in listed if each.name == name_of(node)), None)
    if mine is None:
        return "this metaserver waits: install the same version of CloudVerge as on the cluster's machine"
    if mine.is_reached:
        return ""
    return (
        f"the cluster cannot connect to {node.host}, so this metaserver gets no work yet: "
        f"open the ports {node.frame_port} and {node.port} in the firewall"
    )


def _ask(authority: str, token: str, url: str, reply: type[T], body: object = None) -> T:
    trusted, headers = ssl.create_default_context(cadata=authority), {"authorization": f"Bearer {token}"}
    try:
        with httpx.Client(verify=trusted, timeout=TIMEOUT_S, trust_env=False) as http:
            answer = http.request("POST" if body else "GET", url, headers=headers, json=body)
    except httpx.HTTPError as error:
        raise Unavailable(Code.UNREACHABLE, f"{url} cannot be reached: {error}") from None
    return read_answer(url, answer.status_code, answer.content, reply)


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


def _bind_to_parent() -> None:
    """Without its keeper, nobody could stop the metaserver."""
    signal.pthread_sigmask(signal.SIG_SETMASK, ())
    ctypes.CDLL(None).prctl(_PR_SET_PDEATHSIG, signal.SIGTERM)


def main(arguments: list[str]) -> None:
    """Keep the metaserver running until SIGTERM or SIGINT. ``arguments``: the node's folder, then its options."""
    place, options = NodeFolder(Path(arguments[0])), arguments[1:]
    given = dict(zip(options[::2], options[1::2], strict=True))
    keep_locked(place.data)
    signal.pthread_sigmask(signal.SIG_BLOCK, _SIGNALS)
    server: subprocess.Popen[bytes] | None = None
    while True:
        renew(place, given["--auth-url"], given["--host"])
        if server is None:
            command = [sys.executable, "-P", "-m", "cloudverge_metaserver", *options]
            server = subprocess.Popen(command, preexec_fn=_bind_to_parent)
        received = signal.sigtimedwait(_SIGNALS, RENEW_EVERY_S)
        if server.poll() is not None and (received is None or received.si_signo == signal.SIGCHLD):
            server, received = None, signal.sigtimedwait(_SIGNALS, RESTART_AFTER_S)
        if received is not None and received.si_signo != signal.SIGCHLD:
            break
    if server is not None:
        server.terminate()
        try:
            server.wait(STOP_WITHIN_S)
        except subprocess.TimeoutExpired:
            server.kill()


if __name__ == "__main__":
    main(sys.argv[1:])
