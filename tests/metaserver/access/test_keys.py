"""Metaservers share the published keys of auth through the database."""

import asyncio

import pytest

from cloudverge_auth.keys import SigningKey
from cloudverge_metaserver.access.keys import PublishedKeys
from tests.fixtures.wiring import ignore

pytestmark = pytest.mark.anyio


async def test_two_metaservers_store_new_keys_at_the_same_time(world):
    for _ in range(20):
        ring = SigningKey.generate().ring()
        metaservers = [
            PublishedKeys("http://127.0.0.1:9", "c" * 32, world.database, ignore) for _ in range(4)
        ]
        await asyncio.gather(*(metaserver._adopt(ring) for metaserver in metaservers))
        await metaservers[0].load()
        assert metaservers[0].ring.to_public() == ring.to_public()
