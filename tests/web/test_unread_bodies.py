"""An answer that comes before the body of its request is read does not block the connection."""

import socket

import hypercorn.trio
import pytest
import trio
import trio.testing
from starlette.applications import Starlette

from cloudverge_web.connections import Listener
from cloudverge_web.devices import signed_out
from cloudverge_web.visits import Doors

HEAD = b"PUT /dav/file HTTP/1.1\r\nhost: x\r\ntransfer-encoding: chunked\r\n\r\n"
LAST = b"GET /dav/file HTTP/1.1\r\nhost: x\r\nconnection: close\r\n\r\n"


class NoDevices:
    async def find(self, secret):
        await trio.testing.wait_all_tasks_blocked()  # as while a password is checked
        raise signed_out()


async def answers_to(sent):
    with socket.create_server(("127.0.0.1", 0)) as listening, trio.fail_after(10):
        app, answers = Doors(Starlette(), NoDevices(), None), b""
        async with trio.open_nursery() as nursery:
            await nursery.start(hypercorn.trio.serve, app, Listener([], [listening], None))
            async with await trio.open_tcp_stream(*listening.getsockname()) as connection:
                await connection.send_all(sent)
                async for part in connection:
                    answers += part
            nursery.cancel_scope.cancel()
    return answers


@pytest.mark.parametrize("parts", [8, 9, 10, 30])  # Hypercorn's queue has ten places
def test_the_next_request_is_answered_or_the_connection_closes(parts):
    answers = trio.run(answers_to, HEAD + b"1\r\nx\r\n" * parts + b"0\r\n\r\n" + LAST)
    _, first, *second = answers.split(b"HTTP/1.1 401")
    assert bool(second) != (b"\r\nconnection: close\r\n" in first)
