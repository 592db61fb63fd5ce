"""A device that returns after its tokens have expired learns whether it only has to sign in again."""

import pytest

from cloudverge_auth import signins
from cloudverge_auth.services import sweep

pytestmark = pytest.mark.anyio


@pytest.mark.parametrize("is_swept", [False, True])
async def test_an_expired_token_still_tells_what_has_happened_to_its_device(auth, is_swept):
    ann = await auth.sign_up()

    async def refusal():
        return (await auth.post("/v1/refresh", refresh_token=ann.refresh)).json()["code"]

    await auth.sql("update refresh_tokens set expires_at = now() - interval '90 days' where not spare")
    await auth.sql("update families set created_at = now() - interval '120 days'")
    if is_swept:
        await sweep(auth.services.pool)
    assert await refusal() == "UNAUTHORIZED"
    async with auth.services.pool.acquire() as connected:
        await signins.end_others(connected, ann.id, 0, "password")
    assert await refusal() == "FENCED"
    await auth.sql("update users set disabled_at = now()")
    assert await refusal() == "FORBIDDEN"
    await auth.sql("update devices set revoked_at = now()")
    assert await refusal() == "FORBIDDEN"
