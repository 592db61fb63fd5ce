"""Each connection ends: after an early answer, after a cut one, and when its client leaves."""

import socket
import struct
from contextlib import asynccontextmanager

import hypercorn.trio
import pytest
import trio
import trio.testing
from starlette.applications import Starlette
from starlette.responses import Response

from cloudverge_web.connections import Listener
from cloudverge_web.devices import signed_out
from cloudverge_web.visits import Doors

pytestmark = pytest.mark.trio

HEAD = b"PUT /dav/file HTTP/1.1\r\nhost: x\r\ntransfer-encoding: chunked\r\n\r\n"
GET = b"GET /dav/file HTTP/1.1\r\nhost: x\r\n\r\n"


class NoDevices:
    async def find(self, secret):
        await trio.testing.wait_all_tasks_blocked()  # as while a password is checked
        raise signed_out()


@asynccontextmanager
async def connected(app):
    async def without_lifespan(scope, receive, send):
        await (app if scope["type"] == "http" else Starlette())(scope, receive, send)

    with socket.create_server(("127.0.0.1", 0)) as listening, trio.fail_after(10):
        async with trio.open_nursery() as nursery:
            await nursery.start(hypercorn.trio.serve, without_lifespan, Listener([], [listening], None))
            async with await trio.open_tcp_stream(*listening.getsockname()) as connection:
                yield connection
            nursery.cancel_scope.cancel()


async def answers_to(sent, app=None):
    """All that the server sends until it closes the connection."""
    async with connected(app or Doors(Starlette(), NoDevices(), None)) as connection:
        await connection.send_all(sent)
        return await rest_of(connection)


async def rest_of(connection):
    return b"".join([part async for part in connection])


@pytest.mark.parametrize("parts", [8, 9, 10, 30])  # Hypercorn's queue has ten places
async def test_the_next_request_is_answered_or_the_connection_closes(parts):
    last = GET.replace(b"\r\n\r\n", b"\r\nconnection: close\r\n\r\n")
    for _ in range(20):  # trio runs the reader and the handler in a random order
        answers = await answers_to(HEAD + b"1\r\nx\r\n" * parts + b"0\r\n\r\n" + last)
        _, first, *second = answers.split(b"HTTP/1.1 401")
        assert bool(second) != (b"\r\nconnection: close\r\n" in first)


async def test_a_refused_client_cannot_keep_its_connection_with_an_unfinished_body(monkeypatch):
    monkeypatch.setattr(Listener, "keep_alive_timeout", 1)
    assert (await answers_to(HEAD + b"1\r\nx\r\n")).startswith(b"HTTP/1.1 401")


async def test_a_refused_client_that_reads_only_after_a_large_upload_gets_its_answer():
    body = b"%x\r\n%s\r\n0\r\n\r\n" % (20_000_000, bytes(20_000_000))
    assert (await answers_to(HEAD + body)).startswith(b"HTTP/1.1 401")


@pytest.mark.parametrize("requests", [1, 2])
async def test_an_answer_that_is_cut_ends_its_connection(requests):
    async def cut(scope, receive, send):
        await send({"type": "http.response.start", "status": 200, "headers": [(b"content-length", b"9")]})
        await send({"type": "http.response.body", "body": b"half", "more_body": True})

    assert (await answers_to(GET * requests, cut)).endswith(b"\r\n\r\nhalf")


@pytest.mark.parametrize("is_reset", [False, True])
async def test_a_request_learns_that_its_client_has_left_and_may_still_answer(is_reset):
    asked, answered = trio.Event(), trio.Event()

    async def late(scope, receive, send):
        asked.set()
        while (await receive())["type"] != "http.disconnect":
            pass
        await Response("late")(scope, receive, send)
        answered.set()

    async with connected(Doors(late, NoDevices(), None)) as connection:
        await connection.send_all(GET.replace(b"/dav/file", b"/sign-in"))
        await asked.wait()
        if is_reset:
            connection.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
            await connection.aclose()
        else:
            await connection.send_eof()
            assert (await rest_of(connection)).endswith(b"late")
        await answered.wait()


async def test_a_connection_of_http2_ends_when_its_client_leaves():
    async with connected(Starlette()) as connection:
        await connection.send_all(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n")
        await connection.send_eof()
        assert (await rest_of(connection))[3] == 4  # the type of the frame SETTINGS
