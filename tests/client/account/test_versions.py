"""A client meets an auth server of version 2, which names no version and obeys every request."""

import httpx
import pytest

from cloudverge_client.account.authserver import AuthClient
from cloudverge_protocol.errors import Denied, Unavailable

pytestmark = pytest.mark.trio


async def test_its_refusal_of_a_right_counts_but_it_gets_no_request_that_changes_anything():
    asked = []

    def answer(request):
        asked.append(request.url.path)
        if "explain" not in request.url.params:
            return httpx.Response(401, json={"code": "UNAUTHORIZED", "message": "a valid token is required"})
        return httpx.Response(403, json={"code": "FORBIDDEN", "message": "this user is disabled"})

    async with AuthClient("http://auth", transport=httpx.MockTransport(answer)) as auth:
        with pytest.raises(Denied, match="disabled"):
            await auth.refresh("token", "next")
        with pytest.raises(Unavailable, match="upgrade CloudVerge on that server"):
            await auth.sign_up("ann", "password", "laptop")
    assert asked == ["/v1/refresh", "/healthz"]
