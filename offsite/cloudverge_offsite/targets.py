"""The places for backups: a folder, or a bucket of S3. They store files by path, and know nothing of their meaning."""

import errno
import os
import secrets
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from datetime import timedelta
from pathlib import Path
from typing import TYPE_CHECKING, Final, Protocol
from urllib.parse import urlsplit

import msgspec
from obstore import exceptions
from obstore.store import S3Store

from cloudverge_host import strictpath
from cloudverge_host.files import sync_path
from cloudverge_offsite.formats import STORED_BYTES_MAX, path_of
from cloudverge_protocol.errors import CloudVergeError, Code, Denied, NoRoom, Refused, Unavailable
from cloudverge_protocol.s3answers import answer_in

if TYPE_CHECKING:
    from obstore import ObjectMeta
    from obstore.store import S3Config

S3: Final = "s3://"
REQUEST_WITHIN: Final = timedelta(minutes=10)  # enough for three objects at once at 0.5 Mbit/s
RETRY_WITHIN: Final = timedelta(minutes=2)
# The S3 library makes these retries within seconds, so that a wrong address fails soon.
RETRIES: Final = 6
THROTTLED_PAUSE_S: Final = 2.0
_OF_NEW_DISKS: Final = {"lost+found", "System Volume Information", "$RECYCLE.BIN"}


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
    """A place that stores files by path. Any thread may use it. Errors are CloudVergeError, worded for the user."""

    location: str

    def list(self, folder: str) -> Iterator[tuple[str, int]]:
        """The last part of the path and the size of each file below a folder, in any order."""

    def get(self, path: str) -> bytes | None:
        """The contents of a file, or None if it does not exist.

        A file that is too large or has a bad sector is returned as empty, so that it counts as damaged.
        """

    def put(self, path: str, data: bytes) -> None:
        """Store a file. Readers see all of it or nothing."""

    def delete(self, path: str) -> None:
        """Remove a file, if it exists."""

    def flush(self) -> None:
        """Make all earlier changes durable."""

    def is_empty(self) -> bool:
        """Whether it contains nothing."""


def open_target(address: Address) -> Target:
    """The target at an address. This does not access the disk or the network yet."""
    return Bucket(address) if address.location.startswith(S3) else Directory(Path(address.location))


class Directory:
    """A target in a folder. It never creates that folder, which may be on a disk that is unplugged."""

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
            folders = [self._root / folder] if strictpath.is_dir(self._root / folder) else []
            for each in folders:  # subfolders are appended during the loop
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
            except FileNotFoundError, NotADirectoryError:
                return None
            except OSError as error:
                if error.errno not in (errno.EIO, errno.EBADMSG):  # one bad sector must not end a restore
                    raise
                return b""

    def put(self, path: str, data: bytes) -> None:
        # The scratch file is named like an object. If a crash leaves it behind, pruning deletes it as unneeded.
        final, scratch = self._root / path, self._root / path_of(secrets.token_hex(32))
        with self._errors():
            for folder in (scratch.parent.parent, scratch.parent, final.parent):
                if folder != self._root and not strictpath.is_dir(folder):
                    folder.mkdir(mode=0o700, exist_ok=True)
                    self._changed.add(folder.parent)
            try:
                with scratch.open("xb") as file:
                    file.write(data)
                    file.flush()
                    os.fsync(file.fileno())
                    # Drop the cached pages, so that a later check really reads the disk.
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
            return not strictpath.exists(self._root) or set(os.listdir(self._root)) <= _OF_NEW_DISKS


class Bucket:
    """A target in S3. Each file is written with one unconditional PUT, which every implementation of S3 supports."""

    def __init__(self, address: Address) -> None:
        self.location = address.location
        bucket, _, prefix = address.location.removeprefix(S3).partition("/")
        endpoint = urlsplit(address.endpoint)
        if not bucket:
            raise Refused(Code.INVALID, f"{address.location} names no bucket: write s3://BUCKET/FOLDER")
        if address.endpoint and not (endpoint.scheme in ("http", "https") and endpoint.hostname):
            raise Refused(Code.INVALID, f"{address.endpoint!r} is no endpoint: write https://HOST")
        # Without credentials, the S3 library would try to fetch some from a cloud's instance metadata service.
        assert address.key_id
        assert address.secret
        for name in [name for name in os.environ if name.startswith("AWS_")]:
            del os.environ[name]  # these variables could make the library use another endpoint

        def open_store(config: S3Config) -> S3Store:
            return S3Store(
                bucket,
                prefix=prefix.strip("/") or None,
                config={**config, "endpoint": address.endpoint.rstrip("/")} if address.endpoint else config,
                region=address.region or "us-east-1",
                access_key_id=address.key_id,
                secret_access_key=address.secret,
                client_options={"allow_http": endpoint.scheme == "http", "timeout": REQUEST_WITHIN},
                retry_config={"max_retries": RETRIES, "retry_timeout": RETRY_WITHIN},
                disable_bulk_delete=True,  # not all services have it
            )

        self._open_store = open_store
        with self._errors():
            self._store = open_store({})

    def _ask[T](self, request: Callable[[S3Store], T]) -> T:
        """Wait while the service throttles us, and send checksums from the first time that it demands one."""
        give_up_s, has_checksum = time.monotonic() + RETRY_WITHIN.total_seconds(), False
        while True:
            try:
                return request(self._store)
            except exceptions.BaseError as error:
                answer = answer_in(str(error))
                if answer.wants_checksum and not has_checksum:
                    self._store, has_checksum = self._open_store({"checksum_algorithm": "SHA256"}), True
                elif answer.is_throttling and time.monotonic() < give_up_s:
                    time.sleep(THROTTLED_PAUSE_S)
                else:
                    raise

    @contextmanager
    def _errors(self) -> Iterator[None]:
        try:
            yield
        except (exceptions.BaseError, OSError, ValueError) as error:
            raise _s3_error(self.location, error) from None

    def list(self, folder: str) -> Iterator[tuple[str, int]]:
        pages: Iterator[Sequence[ObjectMeta]] | None = None
        last: str | None = None

        def next_page(store: S3Store) -> Sequence[ObjectMeta]:
            nonlocal pages
            # After an error, the library's iterator acts as if the listing had ended. So ``pages`` is None while a page
            # is fetched, and a retry begins a new listing after the last path.
            going_on, pages = pages or iter(store.list(folder, offset=last, chunk_size=1000)), None
            page = next(going_on, ())
            pages = going_on
            return page

        with self._errors():
            while page := self._ask(next_page):
                last = page[-1]["path"]
                yield from ((each["path"].rpartition("/")[2], each["size"]) for each in page)

    def get(self, path: str) -> bytes | None:
        with self._errors():
            try:
                found = self._ask(lambda store: store.get(path))
            except (FileNotFoundError, exceptions.NotFoundError) as error:
                if "NoSuchBucket" in str(error):
                    raise
                return None
            return bytes(found.bytes()) if found.meta["size"] <= STORED_BYTES_MAX else b""

    def put(self, path: str, data: bytes) -> None:
        with self._errors():
            self._ask(lambda store: store.put(path, data, use_multipart=False))

    def delete(self, path: str) -> None:
        with self._errors(), suppress(FileNotFoundError, exceptions.NotFoundError):
            self._ask(lambda store: store.delete(path))

    def flush(self) -> None:
        """Nothing is to be done: S3 has made a file durable when it answers the PUT."""

    def is_empty(self) -> bool:
        with self._errors():
            return not self._ask(lambda store: any(store.list(chunk_size=1)))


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


def _full(location: str, said: str = "") -> NoRoom:
    return NoRoom(
        Code.NO_SPACE,
        f"{location} is full{said}; the backups in it are unharmed. Free some space there, "
        "choose a larger target, or keep "
        "fewer backups: cv offsite set --keep RULES, then cv offsite prune",
    )


def _s3_error(location: str, error: Exception) -> CloudVergeError:
    answer = answer_in(str(error))
    if answer.is_full:
        return _full(location, f" ({answer.reason})")
    if answer.code == "NoSuchBucket":
        return Refused(
            Code.NOT_FOUND, f"the bucket of {location} does not exist: create it, or check --endpoint"
        )
    is_denied = isinstance(error, exceptions.PermissionDeniedError | exceptions.UnauthenticatedError)
    if is_denied or answer.status == 403:
        advice = answer.advice or "check --credentials-file, --region, and the rights of this access key"
        reason = answer.reason if answer.code else "status 403"
        return Denied(Code.FORBIDDEN, f"{location} refuses access ({reason}): {advice}")
    advice = answer.advice or "check the network, --endpoint and --region"
    return Unavailable(Code.UNREACHABLE, f"{location} cannot be used ({answer.reason}): {advice}")
