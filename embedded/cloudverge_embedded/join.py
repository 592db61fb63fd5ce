"""``cv join``: adds this machine's disk to a cluster on another machine.

The first call enrols the machine (``nodesetup``). Later calls only start the server again, so the same command can be
repeated. In the foreground, this process becomes the chunkserver, and systemd can restart it. In the background, it is
started through its unit if it has one, and otherwise not watched. With ``--metaserver``, it becomes the supervisor of a
metaserver (``metaservernode``).
"""

import os
import shlex
import signal
import subprocess
import sys
import time
from pathlib import Path
from typing import Annotated, Final

import fastapi  # noqa: F401  report a missing extra before the code is used
import httpx
import msgspec
import typer

from cloudverge_embedded import metaservernode
from cloudverge_embedded.logs import tail
from cloudverge_embedded.nodesetup import Wanted, settle
from cloudverge_embedded.nodeuser import Start, start_for
from cloudverge_embedded.systemd import own_service, start_service
from cloudverge_host import strictpath
from cloudverge_host.clusterfolder import Folder, expanded
from cloudverge_host.files import write_atomically
from cloudverge_host.locks import holder_of
from cloudverge_host.nodefolder import Node, NodeFolder, default_folder
from cloudverge_host.serverfolder import read_bucket_file
from cloudverge_host.systemd import Service
from cloudverge_protocol.bucketfile import BucketFile
from cloudverge_protocol.clocks import difference_in_words
from cloudverge_protocol.errors import Code, Refused, Unavailable
from cloudverge_wire.listen import bracketed, client_tls

READY_WITHIN_S: Final = 30.0


_Fingerprint = Annotated[
    str, typer.Option(metavar="HEX", help="SHA-256 fingerprint of the cluster's certificate authority.")
]
_MetaserverCode = Annotated[
    str,
    typer.Option(
        "--metaserver", metavar="CODE", help="Run a metaserver instead of storing files: its one-time code."
    ),
]


Rack = Annotated[
    str,
    typer.Option(metavar="NAME", help="Name of this machine's rack. Copies are stored in different racks."),
]
Background = Annotated[bool, typer.Option("--background", help="Return when the server is running.")]
BucketFileOption = Annotated[
    Path | None,
    typer.Option(metavar="FILE", help="Be a gateway to the bucket with this file, and store nothing here."),
]


def join(
    url: Annotated[str, typer.Argument(metavar="URL", help="URL of the cluster.")] = "",
    code: Annotated[str, typer.Argument(metavar="CODE", help="One-time code.")] = "",
    fingerprint: _Fingerprint = "",
    folder: Annotated[
        Path | None,
        typer.Option(
            "--dir",
            metavar="DIR",
            help="Folder for the stored data.",
            show_default="next to your data folder",
        ),
    ] = None,
    listen: Annotated[
        str,
        typer.Option(
            metavar="ADDRESS",
            help="Address at which the cluster reaches this machine.",
            show_default="chosen automatically",
        ),
    ] = "",
    rack: Rack = "",
    background: Background = False,
    bucket_file: BucketFileOption = None,
    metaserver: _MetaserverCode = "",
) -> None:
    """Add this machine's disk to a cluster. There, cv add-node prints the whole command.

    Later, cv join without URL and CODE starts the storage node again. For systemd, use ExecStart=cv join.
    """
    usual = default_folder().with_name("cloudverge-metaserver") if metaserver else default_folder()
    place = NodeFolder(expanded(folder).absolute() if folder else usual)
    if strictpath.exists(Folder(place.root).settings_file):
        raise Refused(
            Code.INVALID, f"{place.root} contains a cluster: choose another --dir for the storage node"
        )
    access = _bucket_for(place, bucket_file, is_metaserver=bool(metaserver)) if bucket_file else None
    is_new = not strictpath.exists(place.node_file)
    node = settle(place, Wanted(url.rstrip("/"), code, fingerprint, listen, rack, metaserver))
    if access is not None:
        write_atomically(place.bucket_file, msgspec.json.encode(access))
    if background:
        _run_in_background(place, node, is_new=is_new)
    else:
        _become_server(place, node)


def _become_server(place: NodeFolder, node: Node) -> None:
    doing = "running a metaserver" if node.is_metaserver else f"serving {place.data}"
    if os.getpid() == 1:  # as in a container: the kernel would drop a SIGTERM until the server has a handler
        signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGTERM])
    typer.echo(f"joined cluster {node.cluster}: {doing} at {node.host}", err=True)
    start = _prepare(place, node)
    os.chdir("/")
    os.execve(start.command[0], start.command, start.environment)  # noqa: S606  no shell is needed


def _bucket_for(place: NodeFolder, path: Path, *, is_metaserver: bool) -> BucketFile:
    """Checked before the one-time code is spent."""
    if is_metaserver or strictpath.exists(place.dsn):
        raise Refused(
            Code.INVALID, "a node is either a metaserver or a gateway: give each its own command and --dir"
        )
    if os.path.exists(place.data / "chunks"):
        raise Refused(
            Code.INVALID, f"{place.root} stores chunks on its disk: choose another --dir for the gateway"
        )
    return read_bucket_file(expanded(path), is_private=False)


def _prepare(place: NodeFolder, node: Node) -> Start:
    start = start_for(place, server_command(place, node), is_metaserver=node.is_metaserver)
    if start.as_root:
        typer.echo(start.as_root, err=True)
    return start


def _run_in_background(place: NodeFolder, node: Node, *, is_new: bool) -> None:
    token = place.join_token.read_text().strip()  # while the server cannot put a link in its place
    authority = place.authority.read_text()
    place.ready.unlink(missing_ok=True)
    if (service := own_service("node", place.root)) and start_service(service, place.root, is_new=is_new):
        _wait_for_service(place, node, service)
        typer.echo(
            f"joined cluster {node.cluster}: process {holder_of(place.lock)} at {node.host}, {service.log}"
        )
    else:
        typer.echo(
            f"joined cluster {node.cluster}: process {_start(place, node)} at {node.host}, {place.log}"
        )
        typer.echo(f"to start it with this machine: cv autostart {shlex.quote(str(place.root))}")
    if node.is_metaserver:
        if trouble := metaservernode.trouble_of(node, authority, token):
            typer.echo(trouble, err=True)
    elif words := difference_in_words(_clock_ahead_s(place, node, token)):
        typer.echo(f"the clock of this machine {words}", err=True)


def _wait_for_service(place: NodeFolder, node: Node, service: Service) -> None:
    give_up_at = time.monotonic() + READY_WITHIN_S
    while not strictpath.exists(place.ready):
        if time.monotonic() > give_up_at:
            raise Unavailable(
                Code.TIMEOUT, f"the {node.noun} is not ready yet, and systemd keeps trying: see {service.log}"
            )
        time.sleep(0.05)


def _clock_ahead_s(place: NodeFolder, node: Node, token: str) -> float:
    """What the running chunkserver has measured; 0 if it does not tell."""
    headers = {"authorization": f"Bearer {token}"}
    url = f"https://{bracketed(node.host)}:{node.port}/v1/status"
    try:
        answer = httpx.get(url, headers=headers, verify=client_tls(place.authority), trust_env=False)
        return float(answer.raise_for_status().json()["clock_ahead_seconds"])
    except httpx.HTTPError:
        return 0.0


def server_command(place: NodeFolder, node: Node) -> list[str]:
    """The command that starts the chunkserver. It contains no secrets, only the names of their files."""
    if node.is_metaserver:
        return metaservernode.supervisor_command(place, node)
    options = {
        "--data-dir": place.data,
        "--metaserver-url": node.metaserver_url,
        "--auth-url": node.auth_url,
        "--join-token-file": place.join_token,
        "--host": node.host,
        "--port": node.port,
        "--frame-port": node.frame_port,
        "--tls-ca": place.authority,
        "--tls-certificate": place.certificate,
        "--tls-key": place.key,
        "--ready-file": place.ready,
    }
    if node.rack:
        options["--rack"] = node.rack
    if strictpath.exists(place.bucket_file):
        options["--bucket-file"] = place.bucket_file
    flags = [str(part) for option in options.items() for part in option]
    return [sys.executable, "-P", "-m", "cloudverge_chunkserver", *flags]


def _start(place: NodeFolder, node: Node) -> int:
    """Start the chunkserver; returns its pid when it is ready."""
    log = os.open(place.log, os.O_WRONLY | os.O_APPEND | os.O_CREAT | os.O_CLOEXEC, 0o600)
    try:
        start = _prepare(place, node)
        process = subprocess.Popen(
            start.command, env=start.environment, stdin=subprocess.DEVNULL, stdout=log, stderr=log, cwd="/",
            umask=0o077, start_new_session=True,
        )  # fmt: skip
    finally:
        os.close(log)
    give_up_at = time.monotonic() + READY_WITHIN_S
    while not strictpath.exists(place.ready):
        if process.poll() is not None:
            last = tail(place.log, 1)
            raise Unavailable(Code.UNAVAILABLE, f"the {node.noun} stopped: {last} (log: {place.log})")
        if time.monotonic() > give_up_at:
            process.terminate()
            why = (
                "this metaserver has not started. It must reach the cluster's database"
                if node.is_metaserver
                else "the metaserver has not accepted this storage node yet"
            )
            raise Unavailable(Code.TIMEOUT, f"{why}: see {place.log}")
        time.sleep(0.05)
    return process.pid
