"""The PostgreSQL of a cluster: created once, with scram-sha-256 and a generated password. It uses little memory, and
fsync is always on.

It listens only on loopback, has no unix socket, and ignores the files and variables of the system's PostgreSQL. If
the cluster belongs to root, PostgreSQL runs as an unprivileged user. If this user cannot reach the data folder
because a folder above is private, the supervisor opens the folder and passes the descriptor. PostgreSQL then finds
its data as ``/proc/self/fd/N/data``, which needs no rights on the folders above.
"""

import os
import shutil
import signal
import subprocess
from pathlib import Path

from cloudverge_embedded.binaries import Binaries
from cloudverge_embedded.diskspace import wal_mb
from cloudverge_embedded.plan import (
    PASSED_FOLDER,
    POSTGRES,
    POSTGRES_START_LIMIT_S,
    ChildSpec,
    PostmasterFile,
)
from cloudverge_embedded.postgresuser import Account, can_reach
from cloudverge_embedded.processes import Identity, stop, working_in
from cloudverge_embedded.secretfiles import ROLES, load_passwords
from cloudverge_embedded.settings import LOOPBACK
from cloudverge_host import strictpath
from cloudverge_host.clusterfolder import Folder
from cloudverge_host.files import read_optional, sync_path
from cloudverge_protocol.errors import Code, Unavailable

_INITDB_LIMIT_S = 120
_EVICT_GRACE_S = 10.0
_CONNECTIONS = 100  # a change restarts PostgreSQL, so this lasts for four metaservers
_OF_METASERVER = 15
_OF_OTHERS = 40
_MIN_WAL_MB = 80  # PostgreSQL's default

_CONFIGURATION = {
    "listen_addresses": LOOPBACK,
    "unix_socket_directories": "",
    "password_encryption": "scram-sha-256",
    "shared_buffers": "96MB",
    # With "mmap", each look of autovacuum writes to the disk. At a user's last logout, systemd-logind deletes the
    # segments of "posix", and those of "sysv" that no process has attached. So statistics stay in the main memory.
    "dynamic_shared_memory_type": "sysv",
    "min_dynamic_shared_memory": "16MB",
    "wal_level": "replica",  # so that pg_basebackup and standbys work
    "wal_writer_delay": "10s",  # only heartbeats commit without writing the WAL themselves
    "max_wal_senders": "4",
    "max_logical_replication_workers": "0",
    "max_parallel_workers_per_gather": "0",
    "jit": "off",
    "autovacuum_max_workers": "2",
    "autovacuum_naptime": "20s",
    "autovacuum_vacuum_cost_limit": "2000",  # rows with the extents of large files are replaced very often
    "client_connection_check_interval": "10s",
    "log_min_messages": "warning",
    "log_min_error_statement": "panic",  # failed statements are in the log of the server that sent them
    "log_checkpoints": "off",
    "log_line_prefix": "%m [%p] ",
    "logging_collector": "off",
    "timezone": "UTC",
}


def postgres_spec(
    folder: Folder, port: int, binaries: Binaries, account: Account | None, metaservers: int = 1
) -> ChildSpec:
    """How to start the server."""
    direct = account is None or can_reach(folder.postgres, account)
    data = str(folder.postgres_data) if direct else f"{PASSED_FOLDER}/{folder.postgres_data.name}"
    connections = max(_CONNECTIONS, _OF_OTHERS + _OF_METASERVER * metaservers)
    configuration = _CONFIGURATION | {
        "max_connections": str(connections),
        "max_wal_size": f"{wal_mb(folder)}MB",
        "min_wal_size": f"{min(_MIN_WAL_MB, wal_mb(folder))}MB",
    }
    settings = (part for key, value in configuration.items() for part in ("-c", f"{key}={value}"))
    return ChildSpec(
        POSTGRES,
        (binaries.program("postgres"), "-D", data, "-p", str(port), *settings),
        PostmasterFile(folder.postgres_data / "postmaster.pid"),
        folder.log_file(POSTGRES),
        folder.postgres_data,
        account=account,
        environment={"LC_ALL": "C", "TZ": "UTC"},
        shared_folder=None if direct else folder.postgres,
        stop_signal=signal.SIGINT,  # "fast" shutdown: ends all sessions and flushes committed data
        start_limit_s=POSTGRES_START_LIMIT_S,
    )


def create_data_folder(folder: Folder, binaries: Binaries, account: Account | None) -> None:
    """Use a restored data folder, or run initdb. It works under another name, so that it never looks complete when it
    was interrupted.
    """
    folder.postgres.mkdir(mode=0o700, exist_ok=True)
    folder.postgres.chmod(0o700)
    if account is not None:
        os.chown(folder.postgres, account.uid, account.gid)
    if strictpath.exists(folder.postgres_data):
        return
    if strictpath.exists(folder.postgres_restored):
        folder.postgres_restored.rename(folder.postgres_data)
        sync_path(folder.postgres)
        return
    new = folder.postgres / f"{folder.data_name}.new"
    shutil.rmtree(new, ignore_errors=True)
    _initdb(folder, new, binaries, account)
    new.rename(folder.postgres_data)
    sync_path(folder.postgres)


def _initdb(folder: Folder, new: Path, binaries: Binaries, account: Account | None) -> None:
    password = folder.postgres / "initial-password"
    password.write_text(load_passwords(folder)["owner"])
    password.chmod(0o600)
    if account is not None:
        os.chown(password, account.uid, account.gid)
    descriptor = os.open(folder.postgres, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
    seen = f"/proc/self/fd/{descriptor}"
    command = [
        binaries.program("initdb"), "-D", f"{seen}/{new.name}", "-U", ROLES["owner"],
        "-A", "scram-sha-256", f"--pwfile={seen}/{password.name}", "--encoding=UTF8", "--locale=C",
        "--data-checksums",
    ]  # fmt: skip
    try:
        _run(command, descriptor, account)
    finally:
        password.unlink(missing_ok=True)
        os.close(descriptor)


def _run(command: list[str], descriptor: int, account: Account | None) -> None:
    try:
        done = subprocess.run(
            command,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            cwd="/",
            env={"PATH": os.defpath, "LC_ALL": "C", "TZ": "UTC"},
            pass_fds=(descriptor,),
            user=account.uid if account else None,
            group=account.gid if account else None,
            extra_groups=[] if account else None,
            umask=0o077,
            timeout=_INITDB_LIMIT_S,
        )
    except (OSError, subprocess.TimeoutExpired) as error:
        raise Unavailable(Code.UNAVAILABLE, f"initdb did not run: {error}") from error
    if done.returncode:
        said = done.stdout.decode(errors="replace")[-2000:]
        raise Unavailable(Code.UNAVAILABLE, f"initdb failed:\n{said}")


def evict_leftovers(data_folder: Path) -> None:
    """End the processes of a killed supervisor or postmaster, and remove their lock file.

    PostgreSQL uses the file ``postmaster.pid`` to prevent two servers on one folder. It may be removed only when no
    process works in the folder any more. If it stays, its pid may belong to another program after a restart of the
    machine, and PostgreSQL would never start again.
    """
    lock_file = data_folder / "postmaster.pid"
    content = read_optional(lock_file)
    first_line = content.split(b"\n", 1)[0] if content else b""
    postmaster = int(first_line) if first_line.isdigit() else 0
    holders = working_in(data_folder)
    _stop_holders(holders, postmaster)
    if content is not None and not working_in(data_folder):
        lock_file.unlink(missing_ok=True)


def _stop_holders(holders: list[Identity], postmaster: int) -> None:
    if any(holder.pid == postmaster for holder in holders):
        stop([(holder, signal.SIGINT) for holder in holders if holder.pid == postmaster], _EVICT_GRACE_S)
        holders = [holder for holder in holders if holder.is_alive()]
    stop([(holder, signal.SIGQUIT) for holder in holders], _EVICT_GRACE_S)
