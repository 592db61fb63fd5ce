"""Requests to a store of objects. Each has a deadline, and only "no such key" is ever taken for an answer.

A time-out, a refusal and a fault of the store all raise Unavailable: none of them says that an object is lost. No
request has a condition, because some stores ignore those.
"""

import asyncio
import os
import re
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from datetime import timedelta
from typing import Final, NamedTuple
from urllib.parse import urlsplit

from obstore import exceptions
from obstore.store import MemoryStore, S3Store

from cloudverge_protocol.bucketfile import BucketFile
from cloudverge_protocol.errors import Code, Refused, Unavailable

REQUEST_WITHIN_S: Final = 20.0
PUT_WITHIN_S: Final = 600.0  # a whole chunk at 1 Mbit/s
PAGE: Final = 1000
_RETRIES: Final = 3  # by the library, after 5xx and broken connections. Each of our requests may be repeated
_S3_CODE: Final = re.compile(r"<Code>(\w+)</Code>")
_ADVICE: Final = {
    "NoSuchBucket": "create the bucket, or check --endpoint",
    "AuthorizationHeaderMalformed": "check --region",
    "AccessDenied": "check --credentials-file, and that this key may get, put, list and delete",
    "InvalidAccessKeyId": "check --credentials-file",
    "SignatureDoesNotMatch": "check --credentials-file and --region",
}


class Got(NamedTuple):
    """Some bytes of an object, and the size of all of it."""

    data: memoryview
    size_bytes: int


class Store:
    """The objects below one prefix. ``requests`` counts the calls."""

    def __init__(self, name: str, objects: S3Store | MemoryStore) -> None:
        self._name, self._objects = name, objects
        self.requests = 0

    @asynccontextmanager
    async def _request(self, within_s: float = REQUEST_WITHIN_S) -> AsyncIterator[None]:
        self.requests += 1
        try:
            async with asyncio.timeout(within_s):
                yield
        except (exceptions.BaseError, OSError, ValueError) as error:
            text = str(error).partition("\n\nDebug source")[0] or f"no answer within {within_s:g} s"
            reason = found[1] if (found := _S3_CODE.search(text)) else " ".join(text.split())[-200:]
            advice = _ADVICE.get(reason, "check the store, the network and --endpoint")
            raise Unavailable(
                Code.UNAVAILABLE, f"the bucket {self._name} cannot be used ({reason}): {advice}"
            ) from None

    async def get(self, path: str, start: int, end: int) -> Got | None:
        """This range of an object, as far as it reaches; None if there is no such object."""
        async with self._request():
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
            size_bytes = found.meta["size"]
            return Got(memoryview(await found.bytes_async()), size_bytes)

    async def put(self, path: str, data: memoryview) -> None:
        """Store an object with one request, so that it appears whole or not at all, and leaves no parts behind."""
        async with self._request(PUT_WITHIN_S):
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
    try:
        objects = S3Store(
            bucket,
            prefix=f"{prefix}/{access.cluster}".strip("/"),
            config={"endpoint": access.endpoint} if access.endpoint else None,
            region=access.region or "us-east-1",
            access_key_id=access.key_id,
            secret_access_key=access.secret,
            client_options={
                "allow_http": urlsplit(access.endpoint).scheme == "http",
                "timeout": timedelta(seconds=PUT_WITHIN_S),
            },
            retry_config={"max_retries": _RETRIES, "retry_timeout": timedelta(seconds=REQUEST_WITHIN_S)},
        )
    except (exceptions.BaseError, ValueError) as error:
        reason = str(error).partition("\n")[0]
        raise Refused(
            Code.INVALID, f"{access.location} cannot be used ({reason}): check its spelling"
        ) from None
    return Store(access.name, objects)
