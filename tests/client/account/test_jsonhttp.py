"""Requests to auth and the metaserver over HTTP."""

import gc

import pytest
import trio

from cloudverge_client.account.jsonhttp import JsonHttp


@pytest.mark.trio
async def test_a_request_that_is_cancelled_inside_its_body_closes_its_connection():
    size = 16 * 2**20  # more than the buffers of the sockets take
    (listener,) = await trio.open_tcp_listeners(0, host="127.0.0.1")
    async with listener, JsonHttp("server", f"http://127.0.0.1:{listener.socket.getsockname()[1]}") as http:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(lambda: http.ask("POST", "/", dict, body={"text": "x" * size}))
            stream = await listener.accept()
            while b"xxxx" not in await stream.receive_some():
                pass
            nursery.cancel_scope.cancel()
        async with stream:
            assert sum([len(piece) async for piece in stream]) < size
    gc.collect()  # what the request has left open warns now
