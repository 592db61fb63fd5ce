"""``cv admin rotate-keys --now`` with several auth servers."""

import asyncio

import pytest

pytestmark = pytest.mark.anyio


async def test_all_servers_drop_all_old_keys_and_no_user_is_signed_out(start_auth):
    one, two = await start_auth(), await start_auth()
    ann = await two.sign_up()
    await one.services.keys.rotate()
    before = await one.services.keys.ids()
    new = await one.services.keys.replace()
    async with asyncio.timeout(30):
        while set(two.services.keys.ring.keys) != {new}:  # noqa: ASYNC110
            await asyncio.sleep(0.05)
    assert not await ann.is_in()
    ann.take((await one.post("/v1/refresh", refresh_token=ann.refresh)).json())
    assert await ann.is_in()
    told = (await two.as_server("GET", "/v1/revocations?keys=true")).json()["keys"]
    assert told == {"oldest": new, "newest": new, "published": [new]}
    assert new not in before.published
