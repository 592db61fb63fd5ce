"""What gateways rely on in a store. The same checks run in memory, on SeaweedFS and on Garage."""

import asyncio
import os

import pytest
from msgspec.structs import replace

from cloudverge_chunkserver.gateway.bucket import Bucket, path_of
from cloudverge_chunkserver.gateway.claiming import try_store
from cloudverge_chunkserver.gateway.s3 import PAGE, open_store
from cloudverge_embedded.accesskeys import read_credentials
from cloudverge_protocol.bucketfile import BucketFile
from cloudverge_protocol.errors import Unavailable
from tests.fixtures.seaweed import BUCKET

ACCESS = BucketFile("cold", "c" * 32, f"s3://{BUCKET}/contract", "", "", "id", "secret", bytes(range(32)))


async def check_objects(store):
    await try_store(store, "the store")
    data = os.urandom(200_000)
    await store.put("object", memoryview(b"old"))
    await store.put("object", memoryview(data))
    assert await store.get("object", 65_535, 131_073) == (data[65_535:131_073], len(data))
    assert await store.get("object", 199_999, 1 << 30) == (data[-1:], len(data))
    assert (await store.get("object", len(data), len(data) + 1)).data == b""
    for _ in range(2):
        await store.delete("object")
    assert await store.get("object", 0, 1) is None

    bucket, chunks = Bucket(ACCESS, store), [*range(1, PAGE + 20), 1 << 62]
    await bucket.set_owner("history")
    paths = [*map(path_of, chunks), "chunks/notes", "chunks2/0000000000000001"]
    for at in range(0, len(paths), 32):
        await asyncio.gather(*(store.put(path, memoryview(b"x")) for path in paths[at : at + 32]))
    first = await bucket.listing(0)
    assert first + await bucket.listing(first[-1][0]) == [(chunk, 1) for chunk in chunks]
    assert await bucket.listing(chunks[-1]) == []


def check_store(s3):
    key_id, secret = read_credentials(s3.credentials)
    access = replace(ACCESS, endpoint=s3.endpoint, key_id=key_id, secret=secret)
    asyncio.run(check_objects(open_store(access)))
    for wrong in (replace(access, secret="0" * 64), replace(access, location="s3://missing")):
        with pytest.raises(Unavailable):  # and never "there is no such object"
            asyncio.run(Bucket(wrong, open_store(wrong)).head(1))
