"""``cv up`` and ``cv down``: update the settings, start the supervisor or send it a request, and wait.

Both hold the up lock. So several of them may run at the same time, in any state of the folder, and the second one
finds the work done. All waiting has a deadline.
"""

import asyncio
import os
import random
import secrets
import shlex
import signal
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path

import msgspec

from cloudverge_embedded.binaries import find_binaries, remember
from cloudverge_embedded.clusterfile import Report, load_report
from cloudverge_embedded.database import check_dsn
from cloudverge_embedded.diskspace import check_room_to_start, choose_wal_size, release_reserve
from cloudverge_embedded.logs import tail
from cloudverge_embedded.owndatabase import check_data_folder
from cloudverge_embedded.plan import POSTGRES
from cloudverge_embedded.ports import Reserved, check_host, check_reachable, settle_ports, worth_keeping
from cloudverge_embedded.postgresuser import postgres_account
from cloudverge_embedded.secretfiles import (
    external_dsn,
    make_secrets,
    new_cluster_id,
    write_dsn,
    write_dsns,
)
from cloudverge_embedded.settings import Settings, Wish, settle
from cloudverge_embedded.storagenode import load_node
from cloudverge_embedded.supervisor import Answer, Request, stop_survivors
from cloudverge_embedded.systemd import own_service, start_service, stop_service
from cloudverge_host import strictpath
from cloudverge_host.clusterfolder import Folder
from cloudverge_host.files import read_optional, write_json
from cloudverge_host.locks import holder_of, wait_for_lock
from cloudverge_host.systemd import check_adopted, note_adopted
from cloudverge_protocol.errors import Code, Refused, Unavailable

_LOCK_LIMIT_S = 240.0
_UP_LIMIT_S = 180.0
_DOWN_LIMIT_S = 90.0
_POLL_S = 0.02


def bring_up(root: Path, wish: Wish) -> Report:
    """Start everything that is not running in the cluster in ``root``; returns its endpoints."""
    folder = Folder(root)
    check_free(folder)
    if holder_of(folder.supervisor_lock) is None:
        check_room_to_start(folder)
    try:
        return _bring_up(folder, wish)
    except OSError, Unavailable:
        check_room_to_start(folder)  # a full disk shows as all kinds of errors
        raise


def use_reserve(root: Path) -> None:
    """Free the space of the reserve file, and stop the cluster, so that its next start fits the WAL to the disk."""
    folder = Folder(root)
    release_reserve(folder)
    if bring_down(root):
        release_reserve(folder)  # the supervisor may have created it again


def _bring_up(folder: Folder, wish: Wish) -> Report:
    folder.make()
    if holder_of(folder.supervisor_lock) is None and (service := own_service("cluster", folder.root)):
        with wait_for_lock(folder.up_lock, _LOCK_LIMIT_S):
            supervisor = _prepare(folder, wish)
        is_new = not strictpath.exists(folder.cluster_file)
        if supervisor is None and not start_service(service, folder.root, is_new=is_new) and not is_new:
            try:
                return _request(folder, wish)
            except Exception:
                service.keep_trying()  # an external database may only be late
                print("systemd keeps trying to start the cluster, until you run cv down", file=sys.stderr)
                raise
    return _request(folder, wish)


def _request(folder: Folder, wish: Wish) -> Report:
    """Have the supervisor run all servers. If there is none, start one."""
    with wait_for_lock(folder.up_lock, _LOCK_LIMIT_S), closing(Reserved()) as reserved:
        supervisor = _prepare(folder, wish, reserved)
        request = Request(secrets.token_hex(8))
        write_json(folder.request_file, request)
        if supervisor is None or not _ask_running(folder, supervisor, request):
            _start_and_ask(folder, request)
        report = load_report(folder)
    if report is None:
        raise Unavailable(Code.INTERNAL, f"the cluster is up, but {folder.cluster_file} cannot be read")
    return report


def _prepare(folder: Folder, wish: Wish, reserved: Reserved | None = None) -> int | None:
    """Check the cluster's data and store the wish; returns the pid of a running supervisor."""
    supervisor = holder_of(folder.supervisor_lock)
    if supervisor is None:
        stop_survivors(folder)  # those of a killed supervisor still use our ports
        _check_restored(folder)
        check_adopted(folder)
        note_adopted(folder)
    check_data_folder(folder)
    old, given = Settings.load(folder), external_dsn()
    if old and old.external_database and given and given.encode() != read_optional(folder.dsn_file("owner")):
        asyncio.run(check_dsn(folder, old, given))  # before it replaces the DSN that works
    settle_folder(folder, wish, is_running=supervisor is not None, reserved=reserved)
    if supervisor is None and not (old.external_database if old else given):
        remember(folder.postgres_data, find_binaries(folder.postgres_data, postgres_account(folder.postgres)))
        choose_wal_size(folder)
    return supervisor


def bring_down(root: Path) -> bool:
    """Stop the cluster in ``root``; returns False if it was not running."""
    folder = Folder(root)
    if not strictpath.exists(folder.settings_file):
        return False
    was_running = holder_of(folder.supervisor_lock) is not None
    stop_service("cluster", root)
    with wait_for_lock(folder.up_lock, _LOCK_LIMIT_S):
        supervisor = holder_of(folder.supervisor_lock)
        if supervisor is not None:
            _end_supervisor(folder, supervisor)
        stop_survivors(folder)
    return was_running or supervisor is not None


@contextmanager
def stopped(folder: Folder) -> Iterator[None]:
    """Keep the cluster stopped, so that its data can be replaced. A missing folder is created."""
    check_free(folder)
    folder.make()
    with wait_for_lock(folder.up_lock, _LOCK_LIMIT_S):
        if holder_of(folder.supervisor_lock) is not None:
            raise Refused(Code.BUSY, f"the cluster in {folder.root} was started meanwhile: try again")
        stop_survivors(folder)
        yield
        note_adopted(folder)  # the data is now what this installation has made of it


def check_free(folder: Folder) -> None:
    """Raise Refused if the folder is used for something else, because a cluster would change its mode and mix their
    files.
    """
    node = load_node(folder.root)
    if node is not None:
        raise Refused(
            Code.INVALID,
            f"{folder.root} is the folder of a {node.noun} of the cluster at {node.auth_url}. Start the node with "
            f"cv join --dir {shlex.quote(str(folder.root))}, or choose another folder for a cluster",
        )
    if strangers := folder.strangers():
        raise Refused(
            Code.NOT_EMPTY,
            f"{folder.root} does not contain a cluster, but other files ({', '.join(strangers[:3])}): "
            "choose an empty folder",
        )


def settle_folder(folder: Folder, wish: Wish, is_running: bool, reserved: Reserved | None = None) -> None:
    """Update the settings, secrets and ports on disk according to the wish."""
    old = Settings.load(folder)
    given = external_dsn()
    if old is not None and given and not old.external_database:
        raise Refused(
            Code.INVALID,
            f"CLOUDVERGE_DSN is set, but the cluster in {folder.root} uses its own PostgreSQL: "
            "unset CLOUDVERGE_DSN",
        )
    new = settle(old, wish, new_cluster_id(), given is not None)
    if is_running and old is not None:
        _check_same_network(old, new)
    check_host(new.host)
    if new.listen and (old is None or old.listen != new.listen):
        check_reachable(new.listen)
    kept = new.ports if is_running else worth_keeping(old, new) if old else {}
    ports = settle_ports(new, kept, random.SystemRandom(), reserved)
    if reserved is not None:
        reserved.keep(ports.values())
    new = msgspec.structs.replace(new, ports=ports)
    make_secrets(folder)
    if not new.external_database:
        write_dsns(folder, new.ports[POSTGRES])
    elif given:
        for role in ("owner", "auth", "meta"):
            write_dsn(folder, role, given)
    if new != old:
        new.save(folder)


def _check_restored(folder: Folder) -> None:
    """Without its database, the cluster would start empty, with the identity of the one in the backup."""
    if backup := read_optional(folder.unfinished_restore):
        raise Refused(
            Code.BUSY,
            "the restore of this cluster has not finished: "
            f"run cv restore-backup {shlex.quote(os.fsdecode(backup))} --dir {shlex.quote(str(folder.root))}",
        )


def _check_same_network(old: Settings, new: Settings) -> None:
    """The addresses of running servers cannot change."""
    if old.network != new.network:
        raise Refused(
            Code.BUSY,
            f"the cluster is running on {old.host}{' with TLS' if old.tls else ''}. Its addresses and certificates can "
            "change only while it is stopped: unmount with cvumount, run cv down, then run this command again",
        )


def _ask_running(folder: Folder, supervisor: int, request: Request) -> bool:
    """Send the request to a running supervisor; returns False if it ended instead of answering."""
    os.kill(supervisor, signal.SIGUSR1)
    answer = _await_answer(folder, request)
    if answer is not None and answer.error:
        raise Unavailable(Code.UNAVAILABLE, answer.error)
    return answer is not None


def _start_and_ask(folder: Folder, request: Request) -> None:
    """Start a supervisor. If the cluster cannot start, stop everything again."""
    process = _launch(folder)
    try:
        answer = _await_answer(folder, request, process)
        if answer is None:
            raise Unavailable(
                Code.UNAVAILABLE, f"the supervisor ended:\n{tail(folder.log_file('supervisor'))}"
            )
        if answer.error:
            raise Unavailable(Code.UNAVAILABLE, answer.error)
    except BaseException:
        if process.poll() is None:
            process.terminate()
            _wait_free(folder, process)
        raise


def _launch(folder: Folder) -> subprocess.Popen[bytes]:
    log = os.open(folder.log_file("supervisor"), os.O_WRONLY | os.O_APPEND | os.O_CREAT | os.O_CLOEXEC, 0o600)
    try:
        return subprocess.Popen(
            [sys.executable, "-P", "-m", "cloudverge_embedded.supervisor", str(folder.root)],
            stdin=subprocess.DEVNULL,
            stdout=log,
            stderr=log,
            cwd="/",
            umask=0o077,
            start_new_session=True,
        )
    finally:
        os.close(log)


def _await_answer(
    folder: Folder, request: Request, process: subprocess.Popen[bytes] | None = None
) -> Answer | None:
    """The answer to this request, or None if the supervisor ended without one."""
    deadline = time.monotonic() + _UP_LIMIT_S
    while time.monotonic() < deadline:
        ended = process.poll() is not None if process else holder_of(folder.supervisor_lock) is None
        content = read_optional(folder.answer_file)
        answer = msgspec.json.decode(content, type=Answer) if content else None
        if answer is not None and answer.number == request.number:
            return answer
        if ended:
            return None
        time.sleep(_POLL_S)
    late = (load_report(folder) or {}).get("not_ready")
    which = f" (not ready: {', '.join(late)})" if late and isinstance(late, list) else ""
    raise Unavailable(
        Code.TIMEOUT,
        f"the cluster was not ready after {_UP_LIMIT_S:.0f} s{which}; see {folder.log_file('supervisor')}",
    )


def _end_supervisor(folder: Folder, supervisor: int) -> None:
    os.kill(supervisor, signal.SIGTERM)
    if not _wait_free(folder):
        os.kill(supervisor, signal.SIGKILL)
        _wait_free(folder)


def _wait_free(folder: Folder, process: subprocess.Popen[bytes] | None = None) -> bool:
    deadline = time.monotonic() + _DOWN_LIMIT_S
    while time.monotonic() < deadline:
        ended = process.poll() is not None if process else True
        if ended and holder_of(folder.supervisor_lock) is None:
            return True
        time.sleep(_POLL_S)
    return False
