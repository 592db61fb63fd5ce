"""The files in the data folder that identify this server and its cluster.

``lock`` is locked while the server runs, so two processes never share a folder. It contains the server's pid.
``receipt.key`` is secret (0600). ``membership.json`` contains the last answer of the metaserver. With it, the server
can start and work while the metaserver is away. A folder is never used for a second cluster, because the same chunk
ids have another meaning there. The same holds for a new database with the old cluster id, which has another signing
key. ``mark.json`` shows whether the database is an older copy (``cloudverge_wire.marks``). ``rejoin`` is left by
``cv add-disk``: the operator wants this server back, even if it was removed.
"""

import fcntl
import os
import secrets
import uuid
from collections.abc import Callable
from pathlib import Path

import msgspec

from cloudverge_protocol.bucketfile import BucketFile, parse_bucket_file
from cloudverge_protocol.databasekey import is_same_database
from cloudverge_protocol.errors import Code, ProtocolFault, Refused, Unavailable, file_error
from cloudverge_protocol.ids import ServerId
from cloudverge_protocol.receipts import KEY_BYTES
from cloudverge_wire.marks import MarkFile

_BUCKET_FILE_BYTES_MAX = 64 * 1024


class Membership(msgspec.Struct, frozen=True):
    """The id of this server in its cluster, and the public keys that it trusts."""

    server: ServerId
    cluster: str
    history: str
    auth_keys: dict[str, str]
    meta_keys: dict[str, str]


class Home:
    """An opened and locked data folder."""

    def __init__(self, folder: Path) -> None:
        folder.mkdir(mode=0o700, parents=True, exist_ok=True)
        self.folder = folder
        self._lock = _locked(folder / "lock")
        self.uuid = _kept(folder / "uuid", lambda: str(uuid.uuid4()).encode()).decode().strip()
        self.receipt_key = _kept(folder / "receipt.key", lambda: secrets.token_bytes(KEY_BYTES))
        if len(self.receipt_key) != KEY_BYTES:
            raise ProtocolFault(
                Code.INVALID,
                f"{folder}/receipt.key is damaged: restore it from a backup, or use an empty folder",
            )
        self.membership = self._read_membership()
        self.marks = MarkFile(folder / "mark.json")
        self.rejoin = folder / "rejoin"

    def _read_membership(self) -> Membership | None:
        path = self.folder / "membership.json"
        try:
            return msgspec.json.decode(path.read_bytes(), type=Membership)
        except FileNotFoundError:
            return None
        except msgspec.DecodeError:
            raise ProtocolFault(
                Code.INVALID, f"{path} is damaged: delete it, and the server registers again"
            ) from None

    def join(self, membership: Membership) -> None:
        """Store the answer of the metaserver; raises ProtocolFault(WRONG_CLUSTER) if it belongs to another cluster."""
        known = self.membership
        if known is not None and known.cluster != membership.cluster:
            raise ProtocolFault(
                Code.WRONG_CLUSTER,
                f"{self.folder} belongs to cluster {known.cluster}, but the metaserver to {membership.cluster}: "
                "use an empty data folder, or the metaserver of the first cluster",
            )
        if (
            known is not None
            and known.meta_keys
            and not is_same_database(known.meta_keys, membership.meta_keys)
        ):
            raise ProtocolFault(
                Code.WRONG_CLUSTER,
                f"the contents in {self.folder} were stored with another database than the metaserver has now: put "
                "that database back, or restore it with cv restore-backup",
            )
        if known != membership:
            write_private(self.folder / "membership.json", msgspec.json.encode(membership))
            self.membership = membership

    def close(self) -> None:
        """Unlock the folder."""
        self.marks.save()
        os.close(self._lock)


def read_bucket_file(path: Path, *, is_private: bool = True) -> BucketFile:
    """Raises Refused or Denied if the file is unusable, or if other users can read a private one."""
    try:
        with path.open("rb") as file:
            mode, content = os.fstat(file.fileno()).st_mode, file.read(_BUCKET_FILE_BYTES_MAX)
    except OSError as error:
        raise file_error(error, f"cannot read the bucket's file {path}") from None
    if is_private and mode & 0o077:
        raise Refused(Code.INVALID, f"other users can read the bucket's file {path}: run chmod 600 on it")
    return parse_bucket_file(content, path)


def check_unused(folder: Path) -> None:
    """Raise Unavailable(BUSY) if a chunkserver uses this folder."""
    if folder.exists():
        os.close(_locked(folder / "lock"))


def keep_locked(folder: Path) -> None:
    """Lock a data folder until this process ends, like ``Home``. Raises Unavailable(BUSY)."""
    folder.mkdir(mode=0o700, exist_ok=True)
    _locked(folder / "lock")


def _locked(path: Path) -> int:
    fd = os.open(path, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
    try:
        fcntl.flock(fd, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        os.close(fd)
        raise Unavailable(Code.BUSY, f"{path.parent} is in use by another chunkserver") from None
    os.ftruncate(fd, 0)
    os.pwrite(fd, f"{os.getpid()}\n".encode(), 0)
    return fd


def _kept(path: Path, make: Callable[[], bytes]) -> bytes:
    try:
        return path.read_bytes()
    except FileNotFoundError:
        write_private(path, make())
        return path.read_bytes()


def write_private(path: Path, data: bytes) -> None:
    """Replace a file durably. Only its owner can read it."""
    aside = path.with_name(path.name + ".tmp")
    fd = os.open(aside, os.O_WRONLY | os.O_CREAT | os.O_TRUNC | os.O_CLOEXEC, 0o600)
    with open(fd, "wb") as file:  # unlike ``os.write``, it raises if a full disk takes only a part
        file.write(data)
        file.flush()
        os.fsync(fd)
    os.replace(aside, path)
    folder = os.open(path.parent, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
    try:
        os.fsync(folder)
    finally:
        os.close(folder)
