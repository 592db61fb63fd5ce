"""Requests to a store of objects. Each has a deadline, and only "no such key" is ever taken for an answer.

A time-out, a refusal and a fault of the store all raise Unavailable: none of them says that an object is lost. No
request has a condition, because some stores ignore those.
"""

import asyncio
import os
import re
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager, suppress
from datetime import timedelta
from typing import TYPE_CHECKING, Final, NamedTuple
from urllib.parse import urlsplit

from obstore import exceptions
from obstore.store import MemoryStore, S3Store

from cloudverge_protocol.bucketfile import BucketFile
from cloudverge_protocol.errors import Code, Refused, Unavailable
from cloudverge_protocol.s3answers import answer_in

if TYPE_CHECKING:
    from obstore.store import S3Config

REQUEST_WITHIN_S: Final = 20.0
PUT_WITHIN_S: Final = 600.0  # a whole chunk at 1 Mbit/s
PROGRESS_BYTES: Final = 128 * 1024
PAGE: Final = 1000
_RETRIES: Final = 3  # by the library, after 5xx and broken connections. Each of our requests may be repeated


class Got(NamedTuple):
    """Some bytes of an object, and the size of all of it."""

    data: memoryview
    size_bytes: int


class Store:
    """The objects below one prefix. ``requests`` counts the calls."""

    def __init__(
        self, name: str, objects: S3Store | MemoryStore, with_checksums: Callable[[], S3Store] | None = None
    ) -> None:
        self._name, self._objects, self._with_checksums = name, objects, with_checksums
        self.requests = 0

    @asynccontextmanager
    async def _request(self, within_s: float = 0.0) -> AsyncIterator[asyncio.Timeout]:
        self.requests += 1
        within_s = within_s or REQUEST_WITHIN_S
        try:
            async with asyncio.timeout(within_s) as deadline:
                yield deadline
        except (exceptions.BaseError, OSError, ValueError) as error:
            answer = answer_in(str(error) or f"no answer within {within_s:g} s")
            advice = answer.advice or "check the store, the network and --endpoint"
            raise Unavailable(
                Code.UNAVAILABLE, f"the bucket {self._name} cannot be used ({answer.reason}): {advice}"
            ) from None

    async def get(self, path: str, start: int, end: int) -> Got | None:
        """This range of an object, as far as it reaches; None if there is no such object."""
        async with self._request() as deadline:
            try:
                found = await self._objects.get_async(path, options={"range": (start, end)})
            except (FileNotFoundError, exceptions.NotFoundError) as error:
                if "NoSuchBucket" in str(error):
                    raise
                return None
            except exceptions.GenericError as error:
                if not re.search("416 Range|InvalidRange|Wanted range starting at", str(error)):
                    raise
                return Got(memoryview(b""), 0)
            size_bytes, pieces = found.meta["size"], []
            async for piece in found.stream(PROGRESS_BYTES):  # a slow network is no dead one
                pieces.append(piece)
                deadline.reschedule(asyncio.get_running_loop().time() + REQUEST_WITHIN_S)
            return Got(memoryview(b"".join(pieces)), size_bytes)

    async def put(self, path: str, data: memoryview) -> None:
        """Store an object with one request, so that it appears whole or not at all, and leaves no parts behind."""
        async with self._request(PUT_WITHIN_S):
            try:
                await self._objects.put_async(path, data, use_multipart=False)
            except exceptions.BaseError as error:
                if self._with_checksums is None or not answer_in(str(error)).wants_checksum:
                    raise
                self._objects = self._with_checksums()  # not from the start, because some stores refuse them
                await self._objects.put_async(path, data, use_multipart=False)

    async def delete(self, path: str) -> None:
        """Remove an object, if it exists."""
        async with self._request():
            with suppress(FileNotFoundError, exceptions.NotFoundError):
                await self._objects.delete_async(path)

    async def list(self, folder: str, after: str = "") -> list[tuple[str, int]]:
        """The names and sizes of the next ``PAGE`` objects in a folder; fewer only at its end.

        The library follows the continuation tokens, because a store may send short pages.
        """
        async with self._request():
            pages = self._objects.list(folder, offset=f"{folder}/{after}" if after else None, chunk_size=PAGE)
            async for page in pages:
                return [(each["path"].removeprefix(f"{folder}/"), each["size"]) for each in page]
        return []


def open_store(access: BucketFile) -> Store:
    """The cluster's folder in a bucket. This contacts nothing yet. Raises Refused for a malformed address."""
    bucket, _, prefix = access.location.removeprefix("s3://").partition("/")
    for name in [name for name in os.environ if name.startswith("AWS_")]:
        del os.environ[name]  # they could choose another endpoint

    def objects(config: S3Config) -> S3Store:
        return S3Store(
            bucket,
            prefix=f"{prefix}/{access.cluster}".strip("/"),
            config={**config, "endpoint": access.endpoint} if access.endpoint else config,
            disable_bulk_delete=True,  # not all stores have it
            region=access.region or "us-east-1",
            access_key_id=access.key_id,
            secret_access_key=access.secret,
            client_options={
                "allow_http": urlsplit(access.endpoint).scheme == "http",
                "timeout": timedelta(seconds=PUT_WITHIN_S),
            },
            retry_config={"max_retries": _RETRIES, "retry_timeout": timedelta(seconds=REQUEST_WITHIN_S)},
        )

    try:
        return Store(access.name, objects({}), lambda: objects({"checksum_algorithm": "SHA256"}))
    except (exceptions.BaseError, ValueError) as error:
        reason = str(error).partition("\n")[0]
        raise Refused(
            Code.INVALID, f"{access.location} cannot be used ({reason}): check its spelling"
        ) from None
