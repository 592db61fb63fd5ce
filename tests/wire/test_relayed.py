"""Which address a server believes: that in a signed preface, and X-Forwarded-For only behind a proxy."""

import asyncio
import socket
import ssl
import time

import httpx
import pytest
import trustme
from starlette.responses import PlainTextResponse

from cloudverge_wire.httpserve import serve_http
from cloudverge_wire.listen import TlsFiles
from cloudverge_wire.relayed import VALID_S, preface_for

pytestmark = pytest.mark.anyio
HOST, TOKEN = "127.0.0.1", "j" * 40


async def tell_address(scope, receive, send):
    await PlainTextResponse(scope["client"][0])(scope, receive, send)


@pytest.mark.parametrize(("is_behind_proxy", "seen"), [(False, HOST), (True, "192.0.2.1")])
async def test_x_forwarded_for_counts_only_on_a_port_for_a_proxy(is_behind_proxy, seen):
    server = await serve_http(tell_address, HOST, 0, is_behind_proxy=is_behind_proxy)
    async with httpx.AsyncClient(trust_env=False) as client:
        answer = await client.get(server.url, headers={"x-forwarded-for": "192.0.2.9, 192.0.2.1"})
    await server.close()
    assert answer.text == seen


@pytest.mark.parametrize(
    ("token", "age_s", "seen"),
    [("", 0, HOST), (TOKEN, 0, "2001:db8::7"), ("k" * 40, 0, None), (TOKEN, VALID_S + 10, None)],
)
async def test_only_a_recent_preface_with_the_join_token_names_the_client(tmp_path, token, age_s, seen):
    authority, trusting, file = trustme.CA(), ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT), tmp_path / "both.pem"
    authority.configure_trust(trusting)
    authority.issue_cert(HOST).private_key_and_cert_chain_pem.write_to_path(file)
    server = await serve_http(tell_address, HOST, 0, tls=TlsFiles(None, file, file), join_token=TOKEN)

    def ask():
        try:
            with socket.create_connection((HOST, server.port), timeout=20) as plain:
                plain.sendall(preface_for("2001:db8::7", token, time.time() - age_s) if token else b"")
                with trusting.wrap_socket(plain, server_hostname=HOST) as wire, wire.makefile() as answer:
                    wire.sendall(b"GET / HTTP/1.0\r\n\r\n")
                    return answer.read().splitlines()[-1]
        except ConnectionError, ssl.SSLError:
            return None

    found = await asyncio.to_thread(ask)
    await server.close()
    assert found == seen
