"""The token check, limited bodies and errors, on a real HTTP listener."""

import asyncio
import contextlib
import json
from collections import Counter

import httpx
import pytest
from fastapi import FastAPI, Request
from pydantic import BaseModel

from cloudverge_protocol.errors import Code, Denied, NoRoom, Refused, Unavailable, make_error
from cloudverge_protocol.versions import HEADER, HEADERS
from cloudverge_wire.bodylimit import LimitBody
from cloudverge_wire.httperrors import UNAUTHORIZED_BODY, answer_errors, status_of
from cloudverge_wire.httpserve import serve_http
from cloudverge_wire.tokencheck import RequireToken, bearer_of
from tests.fixtures.waiting import until

pytestmark = pytest.mark.anyio


@pytest.fixture(scope="module")
def anyio_backend():
    return "asyncio", {"use_uvloop": True}


GOOD = {"authorization": "Bearer good"}


class Thing(BaseModel):
    name: str
    password: str = ""


def make_app(**limits):
    api = FastAPI()
    answer_errors(api)

    @api.get("/open")
    async def is_open():
        return "open"

    @api.post("/open/thing")
    async def open_thing(thing: Thing):
        return thing.name

    @api.post("/thing")
    async def closed_thing(request: Request, thing: Thing):
        return {"claims": request.state.claims, "name": thing.name}

    @api.post("/size")
    async def size(request: Request):
        return len(await request.body())

    @api.get("/error/{code}")
    async def error(code: int):
        failure = make_error(code, "what happened")
        failure.retry_after_s = 1.2
        raise failure

    @api.get("/bug")
    async def bug():
        raise RuntimeError("the password is hunter2")

    async def verify(token):
        if token == "away":
            raise Unavailable(Code.UNAVAILABLE, "keys are away")
        if token != "good":
            raise Denied(Code.UNAUTHORIZED, "a reason that must not show")
        return token

    return RequireToken(LimitBody(api, **limits), public=("/open", "/open/thing"), verify=verify)


@pytest.fixture
async def http(anyio_backend):
    server = await serve_http(make_app(limit_bytes=1000), "127.0.0.1", 0)
    async with httpx.AsyncClient(base_url=server.url) as client:
        yield client
    await server.close()


async def test_each_answer_has_the_date_of_its_request(http, monkeypatch):
    for now_s, date in [(0, "Thu, 01 Jan 1970 00:00:00 GMT"), (86401, "Fri, 02 Jan 1970 00:00:01 GMT")]:
        monkeypatch.setattr("time.time", lambda now_s=now_s: now_s)
        assert (await http.get("/open")).headers.get_list("date") == [date]


async def test_a_request_may_name_our_protocol_version_or_none(http):
    for named in ({}, HEADERS):
        answer = await http.get("/open", headers=named)
        assert (answer.status_code, answer.headers[HEADER]) == (200, HEADERS[HEADER])
    refused = await http.get("/open", headers={HEADER: "1"})
    assert (refused.json()["code"], refused.headers[HEADER]) == ("VERSION", HEADERS[HEADER])


INVALID_CREDENTIALS = [
    {},
    {"authorization": ""},
    {"authorization": "Bearer"},
    {"authorization": "Bearer bad"},
    {"authorization": "Basic good"},
    {"authorization": "good"},
    {"authorization": "Bearer " + "x" * 5000},
    {"authorization": "Bearer g\u00f6\u00f6d".encode()},
]


@pytest.mark.parametrize("headers", INVALID_CREDENTIALS)
async def test_every_request_without_a_valid_token_gets_the_same_reply(http, headers):
    for method, path, body in [
        ("POST", "/thing", b'{"name": "x"}'),
        ("POST", "/thing", b"{{{ not json"),
        ("POST", "/thing", b"x" * 100_000),
        ("PUT", "/thing", b""),
        ("GET", "/no/such/path", b""),
        ("POST", "/open/", b""),
        ("GET", "/OPEN", b""),
        ("GET", "/open/../thing", b""),
        ("GET", "/%6fpen/x", b""),
        ("GET", "/bug", b""),
        ("GET", "/docs", b""),
    ]:
        answer = await http.request(method, path, content=body, headers=headers)
        assert (answer.status_code, answer.content) == (401, UNAUTHORIZED_BODY), path
        assert answer.headers["www-authenticate"] == "Bearer"


async def test_two_authorization_headers_are_refused(http):
    answer = await http.get(
        "/error/1", headers=[("authorization", "Bearer good"), ("authorization", "Bearer good")]
    )
    assert answer.status_code == 401


async def test_public_paths_need_no_token_and_ignore_a_bad_one(http):
    assert (await http.get("/open")).json() == "open"
    assert (await http.get("/open", headers={"authorization": "Bearer bad"})).json() == "open"


async def test_a_valid_token_reaches_the_route_with_its_claims(http):
    answer = await http.post("/thing", json={"name": "x"}, headers={"authorization": "bearer good"})
    assert answer.json() == {"claims": "good", "name": "x"}


async def test_a_request_gets_503_and_not_401_while_the_keys_are_unavailable(http):
    answer = await http.get("/bug", headers={"authorization": "Bearer away"})
    assert answer.status_code == 503
    assert answer.json() == {"code": "UNAVAILABLE", "message": "keys are away"}


async def test_errors_contain_their_code_status_and_hint(http):
    for code, status in [(Code.NOT_FOUND, 404), (Code.QUOTA, 507), (Code.UNAVAILABLE, 503), (Code.BUSY, 429)]:
        answer = await http.get(f"/error/{code}", headers=GOOD)
        assert answer.status_code == status
        assert answer.json() == {"code": code.name, "message": "what happened"}
        assert answer.headers["retry-after"] == "2"


async def test_errors_do_not_repeat_the_request(http):
    for body in (b'{"name": 1, "password": "hunter2"}', b'{"password": "hunter2"}', b"hunter2"):
        for path in ("/thing", "/open/thing"):
            answer = await http.post(path, content=body, headers=GOOD)
            assert answer.status_code == 400
            assert answer.json()["code"] == "BAD_REQUEST"
            assert "hunter2" not in answer.text


async def test_an_unexpected_exception_is_an_internal_error_without_details(http, capsys):
    answer = await http.get("/bug", headers=GOOD)
    assert answer.status_code == 500
    assert answer.json()["code"] == "INTERNAL"
    assert "hunter2" not in answer.text


async def test_unknown_paths_and_methods_look_like_other_errors(http):
    assert (await http.get("/none", headers=GOOD)).json()["code"] == "NOT_FOUND"
    answer = await http.get("/thing", headers=GOOD)
    assert (answer.status_code, answer.json()["code"]) == (405, "BAD_REQUEST")


@pytest.mark.parametrize("announced", [True, False], ids=["announced", "chunked"])
async def test_the_size_of_bodies_is_limited(http, announced):
    async def pieces(size):
        yield bytes(size)

    for size, status in ((1000, 200), (1001, 413)):
        content = bytes(size) if announced else pieces(size)
        answer = await http.post("/size", content=content, headers=GOOD)
        assert answer.status_code == status
    assert answer.json()["code"] == "TOO_BIG"


async def test_an_incomplete_body_ends_with_a_timeout(anyio_backend):
    server = await serve_http(make_app(within_s=0.1), "127.0.0.1", 0)
    reader, writer = await asyncio.open_connection("127.0.0.1", server.port)
    writer.write(
        b"POST /size HTTP/1.1\r\nHost: x\r\nAuthorization: Bearer good\r\nContent-Length: 9\r\n\r\nabc"
    )
    async with asyncio.timeout(5):
        assert b" 504 " in await reader.readline()
    writer.close()
    await writer.wait_closed()
    await server.close()


async def raw_request(http, *parts):
    """Send these bytes without a token. Returns the status line, or b"" if the server only closes the connection."""
    reader, writer = await asyncio.open_connection(http.base_url.host, http.base_url.port)
    try:
        async with asyncio.timeout(10):
            for part in parts:
                writer.write(part)
                await writer.drain()
            return await reader.readline()
    except ConnectionError:
        return b"cut"
    finally:
        writer.close()
        with contextlib.suppress(ConnectionError):
            await writer.wait_closed()


@pytest.mark.parametrize("piece", [b"X-Long: " + b"y" * 50_000 + b"\r\n", b"y" * 50_000], ids=["many", "one"])
async def test_endless_headers_without_a_token_are_refused(http, piece):
    status = await raw_request(http, b"GET / HTTP/1.1\r\nHost: x\r\nX-First: ", *([piece] * 400))
    assert status == b"cut" or b" 431 " in status


async def test_endless_trailers_are_refused(http):
    head = (
        b"POST /size HTTP/1.1\r\nHost: x\r\nAuthorization: Bearer good\r\nTransfer-Encoding: chunked\r\n\r\n"
    )
    status = await raw_request(http, head, b"0\r\n", *([b"X-Long: " + b"y" * 50_000 + b"\r\n"] * 400))
    assert status == b"cut" or b" 431 " in status


@pytest.mark.parametrize("start", [b"", b"GET / HT"], ids=["nothing", "half a line"])
async def test_a_connection_without_complete_headers_is_closed(http, monkeypatch, start):
    monkeypatch.setattr("cloudverge_wire.boundedhttp.HEAD_WITHIN_S", 0.1)
    assert await raw_request(http, start) == b""


async def test_many_requests_and_large_bodies_do_not_count_as_large_headers(anyio_backend):
    server = await serve_http(make_app(), "127.0.0.1", 0)
    async with httpx.AsyncClient(base_url=server.url, headers=GOOD) as client:
        for _ in range(5):
            assert (await client.post("/size", content=bytes(1_000_000))).json() == 1_000_000
        for _ in range(100):
            assert (await client.get("/open", headers={"x-filler": "y" * 2000})).status_code == 200
    await server.close()


async def test_one_caller_has_only_some_requests_handled_at_a_time(anyio_backend):
    running: Counter[str] = Counter()
    most: Counter[str] = Counter()

    async def slow(scope, receive, send):
        caller = scope["state"]["claims"]
        running[caller] += 1
        most[caller] = max(most[caller], running[caller])
        await until(lambda: most["ann"] >= 2)
        await asyncio.sleep(0.05)
        running[caller] -= 1
        await send({"type": "http.response.start", "status": 204, "headers": []})
        await send({"type": "http.response.body"})

    async def verify(token):
        return token

    gated = RequireToken(slow, public=(), verify=verify, caller_of=lambda claims: claims)
    server = await serve_http(gated, "127.0.0.1", 0)
    async with httpx.AsyncClient(base_url=server.url, timeout=60) as client:
        crowd = [
            asyncio.ensure_future(client.get("/", headers={"authorization": "Bearer ann"})) for _ in range(20)
        ]
        assert (await client.get("/", headers={"authorization": "Bearer bob"})).status_code == 204
        assert {answer.status_code for answer in await asyncio.gather(*crowd)} == {204}
    assert most == {"ann": 2, "bob": 1}
    await server.close()


async def test_closing_answers_running_requests(anyio_backend):
    entered = asyncio.Event()

    async def slow(scope, receive, send):
        entered.set()
        await asyncio.sleep(0.2)
        await send({"type": "http.response.start", "status": 204, "headers": []})
        await send({"type": "http.response.body"})

    server = await serve_http(slow, "127.0.0.1", 0)
    async with httpx.AsyncClient(base_url=server.url) as client:
        answer = asyncio.ensure_future(client.get("/"))
        await entered.wait()
        await server.close()
        assert (await answer).status_code == 204


def test_every_code_has_a_status():
    for code in Code:
        assert 400 <= status_of(code) <= 599
    assert status_of(Code.NO_CHUNK) == status_of(Code.NOT_FOUND)


def test_the_fixed_401_equals_the_converted_error():
    assert json.loads(UNAUTHORIZED_BODY) == {"code": "UNAUTHORIZED", "message": "a valid token is required"}


def test_bearer_tokens_are_found_in_headers():
    assert bearer_of([(b"Authorization", b"Bearer  abc ")]) == "abc"
    assert bearer_of([(b"authorization", b"Token abc")]) == ""


def test_errors_about_missing_space_have_status_507():
    assert status_of(NoRoom(Code.QUOTA).code) == 507
    assert status_of(Refused(Code.NAME_TOO_LONG).code) == 409
