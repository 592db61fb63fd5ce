"""The places for backups: a folder, or a bucket of S3. They store files by path, and know nothing of their meaning."""

import errno
import os
import re
import secrets
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from datetime import timedelta
from pathlib import Path
from typing import Final, Protocol
from urllib.parse import urlsplit

import msgspec
from obstore import exceptions
from obstore.store import S3Store

from cloudverge_embedded.atomicfile import sync_path
from cloudverge_offsite.formats import STORED_BYTES_MAX, path_of
from cloudverge_protocol.errors import CloudVergeError, Code, Denied, NoRoom, Refused, Unavailable

S3: Final = "s3://"
REQUEST_WITHIN: Final = timedelta(minutes=10)  # three objects share a line of 0.5 Mbit/s
RETRY_WITHIN: Final = timedelta(minutes=2)
RETRIES: Final = 6
_OF_NEW_DISKS: Final = {"lost+found", "System Volume Information", "$RECYCLE.BIN"}
_S3_CODE: Final = re.compile(r"<Code>(\w+)</Code>")
_S3_FULL: Final = re.compile(r"Quota|StorageFull|InsufficientStorage|cap exceeded|507 ", re.IGNORECASE)


class Address(msgspec.Struct, frozen=True):
    """An absolute path, or ``s3://BUCKET/PREFIX`` with all that is needed to reach it."""

    location: str
    endpoint: str = ""
    region: str = ""
    key_id: str = ""
    secret: str = ""

    def __repr__(self) -> str:
        return f"<target {self.location}>"


class Target(Protocol):
    """Any thread may call these methods. They raise CloudVergeError, with a message for the user."""

    location: str

    def list(self, folder: str) -> Iterator[tuple[str, int]]:
        """The last part of the path and the size of each file below a folder, in any order."""

    def get(self, path: str) -> bytes | None:
        """A file; None if it does not exist. One that no reader could accept, or read, is empty."""

    def put(self, path: str, data: bytes) -> None:
        """Store a file. Readers see all of it or nothing."""

    def delete(self, path: str) -> None:
        """Remove a file, if it exists."""

    def flush(self) -> None:
        """Make all earlier changes durable."""

    def is_empty(self) -> bool:
        """Whether it contains nothing."""


def open_target(address: Address) -> Target:
    """This contacts nothing yet."""
    return Bucket(address) if address.location.startswith(S3) else Directory(Path(address.location))


class Directory:
    """It never creates its own folder: that may be the mountpoint of a disk that is unplugged."""

    def __init__(self, root: Path) -> None:
        self.location, self._root = str(root), root
        self._changed: set[Path] = set()

    @contextmanager
    def _errors(self) -> Iterator[None]:
        try:
            yield
        except OSError as error:
            if error.errno in (errno.ENOSPC, errno.EDQUOT):
                raise _full(self.location) from None
            kind = Denied if error.errno in (errno.EACCES, errno.EPERM, errno.EROFS) else Unavailable
            raise kind(
                Code.FORBIDDEN if kind is Denied else Code.UNAVAILABLE,
                f"{self.location} cannot be used ({error.strerror}): check that its disk is plugged in and writable",
            ) from None

    def list(self, folder: str) -> Iterator[tuple[str, int]]:
        with self._errors():
            folders = [self._root / folder] if (self._root / folder).is_dir() else []
            for each in folders:  # the list grows
                for entry in list(os.scandir(each)):
                    if entry.is_dir(follow_symlinks=False):
                        folders.append(Path(entry.path))
                    else:
                        with suppress(FileNotFoundError):
                            yield entry.name, entry.stat().st_size

    def get(self, path: str) -> bytes | None:
        with self._errors():
            try:
                with (self._root / path).open("rb") as file:
                    return file.read() if os.fstat(file.fileno()).st_size <= STORED_BYTES_MAX else b""
            except (FileNotFoundError, NotADirectoryError):
                return None
            except OSError as error:
                if error.errno not in (errno.EIO, errno.EBADMSG):  # one bad sector must not end a restore
                    raise
                return b""

    def put(self, path: str, data: bytes) -> None:
        # After a crash, pruning takes this for an object that no backup needs.
        final, scratch = self._root / path, self._root / path_of(secrets.token_hex(32))
        with self._errors():
            for folder in (scratch.parent.parent, scratch.parent, final.parent):
                if folder != self._root and not folder.is_dir():
                    folder.mkdir(mode=0o700, exist_ok=True)
                    self._changed.add(folder.parent)
            try:
                with scratch.open("xb") as file:
                    file.write(data)
                    file.flush()
                    os.fsync(file.fileno())
                    # So that a later check reads the disk.
                    os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
                scratch.rename(final)
            finally:
                scratch.unlink(missing_ok=True)
            self._changed.add(final.parent)

    def delete(self, path: str) -> None:
        with self._errors():
            (self._root / path).unlink(missing_ok=True)
            self._changed.add((self._root / path).parent)

    def flush(self) -> None:
        with self._errors():
            while self._changed:
                sync_path(self._changed.pop())

    def is_empty(self) -> bool:
        with self._errors():
            return not self._root.exists() or set(os.listdir(self._root)) <= _OF_NEW_DISKS


class Bucket:
    """Each file is one PUT without a condition, which every implementation of S3 has."""

    def __init__(self, address: Address) -> None:
        self.location = address.location
        bucket, _, prefix = address.location.removeprefix(S3).partition("/")
        endpoint = urlsplit(address.endpoint)
        if not bucket:
            raise Refused(Code.INVALID, f"{address.location} names no bucket: write s3://BUCKET/FOLDER")
        if address.endpoint and not (endpoint.scheme in ("http", "https") and endpoint.hostname):
            raise Refused(Code.INVALID, f"{address.endpoint!r} is no endpoint: write https://HOST")
        # Without credentials, the library would ask the metadata address of a cloud for some.
        assert address.key_id
        assert address.secret
        for name in [name for name in os.environ if name.startswith("AWS_")]:
            del os.environ[name]  # they could choose another endpoint
        with self._errors():
            self._store = S3Store(
                bucket,
                prefix=prefix.strip("/") or None,
                config={"endpoint": address.endpoint.rstrip("/")} if address.endpoint else None,
                region=address.region or "us-east-1",
                access_key_id=address.key_id,
                secret_access_key=address.secret,
                client_options={"allow_http": endpoint.scheme == "http", "timeout": REQUEST_WITHIN},
                retry_config={"max_retries": RETRIES, "retry_timeout": RETRY_WITHIN},
            )

    @contextmanager
    def _errors(self) -> Iterator[None]:
        try:
            yield
        except (exceptions.BaseError, OSError, ValueError) as error:
            raise _s3_error(self.location, error) from None

    def list(self, folder: str) -> Iterator[tuple[str, int]]:
        with self._errors():
            for page in self._store.list(folder, chunk_size=1000):
                yield from ((each["path"].rpartition("/")[2], each["size"]) for each in page)

    def get(self, path: str) -> bytes | None:
        with self._errors():
            try:
                found = self._store.get(path)
            except (FileNotFoundError, exceptions.NotFoundError) as error:
                if "NoSuchBucket" in str(error):
                    raise
                return None
            return bytes(found.bytes()) if found.meta["size"] <= STORED_BYTES_MAX else b""

    def put(self, path: str, data: bytes) -> None:
        with self._errors():
            self._store.put(path, data, use_multipart=False)

    def delete(self, path: str) -> None:
        with self._errors(), suppress(FileNotFoundError, exceptions.NotFoundError):
            self._store.delete(path)

    def flush(self) -> None:
        """The answer to a PUT is the store's promise."""

    def is_empty(self) -> bool:
        with self._errors():
            return not any(self._store.list(chunk_size=1))


class Limited:
    """A target to and from which at most ``bytes_per_s`` flow, on average over a few files."""

    def __init__(self, target: Target, bytes_per_s: int) -> None:
        self.location, self._target, self._bytes_per_s = target.location, target, bytes_per_s
        self.list, self.delete, self.flush, self.is_empty = (
            target.list,
            target.delete,
            target.flush,
            target.is_empty,
        )
        self._free_at_s, self._lock = time.monotonic(), threading.Lock()

    def get(self, path: str) -> bytes | None:
        data = self._target.get(path)
        self._wait(len(data or b""))
        return data

    def put(self, path: str, data: bytes) -> None:
        self._wait(len(data))
        self._target.put(path, data)

    def _wait(self, size_bytes: int) -> None:
        with self._lock:
            due_s = self._free_at_s = max(self._free_at_s, time.monotonic()) + size_bytes / self._bytes_per_s
        time.sleep(max(0.0, due_s - time.monotonic()))


def _full(location: str) -> NoRoom:
    return NoRoom(
        Code.NO_SPACE,
        f"{location} is full; the backups in it are unharmed. Make room there, choose a larger target, or keep "
        "fewer backups: cv offsite set --keep RULES, then cv offsite prune",
    )


def _s3_error(location: str, error: Exception) -> CloudVergeError:
    text = str(error).partition("\n\nDebug source")[0]
    code = found[1] if (found := _S3_CODE.search(text)) else ""
    if _S3_FULL.search(code or text):
        return _full(location)
    if code == "NoSuchBucket":
        return Refused(
            Code.NOT_FOUND, f"the bucket of {location} does not exist: create it, or check --endpoint"
        )
    is_denied = isinstance(error, exceptions.PermissionDeniedError | exceptions.UnauthenticatedError)
    if is_denied or "403 Forbidden" in text:
        return Denied(
            Code.FORBIDDEN,
            f"{location} refuses access ({code or 'status 403'}): check --credentials-file, --region, and the rights "
            "of this access key",
        )
    reason = code or " ".join(text.split())[-200:]
    return Unavailable(
        Code.UNREACHABLE, f"{location} cannot be used ({reason}): check the network, --endpoint and --region"
    )
