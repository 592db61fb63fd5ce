"""The mounts of this user: a small file for each in the runtime folder, next to the control socket.

The process of a mount writes the file when the space is mounted, and removes it at the end. If the process is gone
and its socket refuses connections, the next command that reads the file removes it. A command in another pid namespace
cannot see the process, so it does not list the mount, but it leaves the files alone.
The folder is private (0700), so its contents are trusted.

``cv sync`` reads the records, and loading msgspec would be a third of its time. So this module uses ``json``.
"""

import json
import os
import socket
import tempfile
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any, NamedTuple

import platformdirs

from cloudverge_host import strictpath
from cloudverge_host.mounts import mountpoint_behind
from cloudverge_host.processes import start_time
from cloudverge_protocol.errors import Code, Refused
from cloudverge_protocol.ids import PROTOCOL_VERSION, UNNAMED_VERSION
lazy from cloudverge_host.files import write_atomically  # it loads msgspec

SOCKET_PATH_BYTES_MAX = 107


class MountRecord(NamedTuple):
    """One mount. ``started`` distinguishes the process from a later one with the same pid.

    The account is ``profile_user`` (empty: the owner of the cluster) at ``server_url`` or in ``cluster_folder``.
    ``shares``: the further mounts of its process, each with a socket. An idle one may have no ``cache_dir`` yet.
    """

    mountpoint: str
    pid: int
    started: int
    space: str
    cache_dir: str
    socket: str
    server_url: str = ""
    cluster_folder: str = ""
    profile_user: str = ""
    user: str = ""
    space_id: int = 0
    grant: int | None = None
    machine: bool = False  # mounted with a machine token, without an account
    arguments: tuple[str, ...] = ()  # of cvmount, to make the same mount later
    cache_root: str = ""  # the user's cache, as this mount sees it
    shares: tuple[MountRecord, ...] = ()
    share_of: str = ""  # of a share: the mountpoint of the user's own space
    is_idle: bool = False  # a share without a session; most requests open one
    device: str = ""  # MAJOR:MINOR in the mount table; empty in a mount of release 5 or earlier
    protocol: int = PROTOCOL_VERSION


def encode_record(record: MountRecord) -> bytes:
    """A JSON object, which commands of other versions read, too."""
    return json.dumps(_fields_of(record)).encode()


def _fields_of(record: MountRecord) -> dict[str, Any]:
    return record._asdict() | {"shares": [_fields_of(share) for share in record.shares]}


def read_record(file: Path) -> MountRecord | None:
    """None if the file is missing or damaged. Fields that only a later version knows are ignored."""
    try:
        return _record_of(json.loads(file.read_bytes()))
    except OSError, ValueError, TypeError, RecursionError:
        return None


def _record_of(fields: dict[str, Any]) -> MountRecord:
    known = {name: fields[name] for name in MountRecord._fields if name in fields}
    for name, value in known.items():
        kind = list if name in ("arguments", "shares") else MountRecord.__annotations__[name]
        if not isinstance(value, kind):
            raise TypeError(name)
    known.setdefault("protocol", UNNAMED_VERSION)
    record = MountRecord(**known)
    return record._replace(
        arguments=tuple(known.get("arguments", ())), shares=tuple(map(_record_of, known.get("shares", ())))
    )


def is_alive(record: MountRecord) -> bool:
    """Whether the process that wrote this record still runs."""
    return record.started != 0 and start_time(record.pid) == record.started


def is_listening(record: MountRecord) -> bool:
    """Whether a process may still serve the socket of this record, perhaps in another pid namespace."""
    try:
        with socket.socket(socket.AF_UNIX) as client:
            client.setblocking(False)
            client.connect(record.socket)
    except ConnectionRefusedError, FileNotFoundError:
        return False
    except OSError:  # for example, the process is frozen and its queue of connections is full
        pass
    return True


def _candidates() -> Iterator[Path]:
    """All possible folders of records. The environment of a reader can differ from that of the mount."""
    if os.geteuid() == 0:
        yield Path("/run/cloudverge")
    if runtime := os.environ.get("XDG_RUNTIME_DIR"):
        yield Path(runtime) / "cloudverge"
    yield Path(f"/run/user/{os.geteuid()}/cloudverge")
    yield platformdirs.user_cache_path("cloudverge") / "run"
    yield Path(tempfile.gettempdir()) / f"cloudverge-{os.geteuid()}"


def _is_private(folder: Path) -> bool:
    found = folder.lstat()
    return found.st_uid == os.geteuid() and not found.st_mode & 0o077 and strictpath.is_dir(folder)


def runtime_folder() -> Path:
    """The first folder for records where the path of a socket is short enough. It is created if necessary."""
    for folder in _candidates():
        if len(os.fsencode(folder / "1234567890.sock")) > SOCKET_PATH_BYTES_MAX:
            continue
        try:
            if not strictpath.is_dir(folder.parent) and "run" in folder.parent.parts[:2]:
                continue  # only the system creates /run/user/UID
            folder.mkdir(mode=0o700, parents=True, exist_ok=True)
            if _is_private(folder):
                return folder
        except OSError:
            continue
    raise Refused(
        Code.INVALID,
        "there is no private folder for control sockets: set XDG_RUNTIME_DIR to a folder of your own",
    )


def own_name() -> str:
    """A name for the sockets of this process. Two containers that share the folder can have the same pids."""
    try:
        namespace = os.stat("/proc/self/ns/pid").st_ino
    except OSError:
        namespace = 0
    return f"{os.getpid():x}-{namespace & 0xFFF:x}"


def own_socket() -> Path:
    """The control socket of this process."""
    return runtime_folder() / f"{own_name()}.sock"


@contextmanager
def registered(record: MountRecord) -> Iterator[None]:
    """List this mount until it ends."""
    write_record(record)
    try:
        yield
    finally:
        Path(record.socket).with_suffix(".json").unlink(missing_ok=True)


def write_record(record: MountRecord) -> None:
    """Replace the file of a listed mount. Raises OSError."""
    write_atomically(Path(record.socket).with_suffix(".json"), encode_record(record), is_durable=False)


def is_listed(record: MountRecord) -> bool:
    """Whether the files are there by which commands find this mount."""
    control = Path(record.socket)
    return strictpath.exists(control) and strictpath.exists(control.with_suffix(".json"))


def record_files(pattern: str) -> list[Path]:
    """The files with such a name in all private folders of records."""
    found = []
    for folder in dict.fromkeys(_candidates()):
        try:
            found += (
                sorted(strictpath.glob(folder, pattern))
                if strictpath.is_dir(folder) and _is_private(folder)
                else []
            )
        except OSError:
            continue
    return found


def all_mounts() -> list[MountRecord]:
    """The running mounts of this user, sorted by mountpoint, without their shares.

    An ejected mount runs until its files are closed, so two can have one mountpoint. The newer one comes first.
    """
    found = {record.pid: record for file in record_files("*.json") if (record := _read(file)) is not None}
    return sorted(found.values(), key=lambda record: (record.mountpoint, -record.started))


def _read(file: Path) -> MountRecord | None:
    record = read_record(file)
    if record is None:
        return None
    if is_alive(record):
        if record.device:
            return record
        # A mount of release 5 or earlier has noted the symlink that it was given. cvumount must find it, to end it.
        return record._replace(mountpoint=str(mountpoint_behind(Path(record.mountpoint))))
    # A container can have the folder at another path than the record names.
    if is_listening(record._replace(socket=str(file.with_suffix(".sock")))):
        return None
    for stale in (file, file.with_suffix(".sock"), *(Path(share.socket) for share in record.shares)):
        stale.unlink(missing_ok=True)
    return None


def with_shares(mounts: Iterable[MountRecord]) -> list[MountRecord]:
    """Each of these mounts, followed by its shares."""
    return [each for record in mounts for each in (record, *record.shares)]


def mount_above(path: Path, mounts: Iterable[MountRecord]) -> MountRecord | None:
    """The mount or share that contains this path. A mount can lie in another one."""
    above = (record for record in with_shares(mounts) if path.is_relative_to(record.mountpoint))
    return max(above, key=lambda record: len(record.mountpoint), default=None)


def mount_at(mountpoint: Path) -> MountRecord | None:
    """The running mount or share at this path."""
    return next(
        (record for record in with_shares(all_mounts()) if record.mountpoint == str(mountpoint)), None
    )
