"""The chain works over TLS, or over a Unix socket on one machine, and clients without TLS are refused."""

import asyncio
import os
import socket
from contextlib import contextmanager
from pathlib import Path

import pytest
import trustme

from cloudverge_chunkserver.server import Security
from cloudverge_protocol.errors import CloudVergeError, Code, ProtocolFault
from cloudverge_protocol.ids import PROTOCOL_VERSION
from cloudverge_protocol.messages import FrameType, Hello
from cloudverge_wire import localsocket
from cloudverge_wire.frameclient import FrameClient
from cloudverge_wire.listen import TlsFiles, client_tls, server_tls

pytestmark = pytest.mark.anyio


@pytest.fixture
def security(tmp_path: Path) -> Security:
    authority = trustme.CA()
    certificate = authority.issue_cert("127.0.0.1")
    files = TlsFiles(tmp_path / "ca.pem", tmp_path / "server.pem", tmp_path / "server.key")
    authority.cert_pem.write_to_path(files.ca)
    certificate.cert_chain_pems[0].write_to_path(files.certificate)
    certificate.private_key_pem.write_to_path(files.key)
    return Security(server_tls(files), client_tls(files.ca))


as_root = pytest.mark.skipif(os.geteuid() != 0, reason="only root can make a socket of another user")


@pytest.fixture
async def pair(cluster, security):
    for number in (1, 2):
        await cluster.start(number, security=security)
    return cluster


async def forward(cluster, security, chunk=5):
    """Append through server 1 to server 2, and return the family of the socket between them."""
    hello = Hello(PROTOCOL_VERSION, cluster.entry(1))
    raw = await FrameClient.connect("127.0.0.1", cluster.servers[1].port, lambda: hello, ssl=security.client)
    data = os.urandom(300_000)
    message = cluster.client_on(raw).append_message(chunk, 0, data, sync=True, onward=(cluster.place(2),))
    reply, _ = await raw.call(FrameType.APPEND, message, (data,))
    assert (reply.failed, len(reply.receipts)) == (0, 2)
    transport = cluster.servers[1].links.to(cluster.place(2))._client._transport
    family = transport.get_extra_info("socket").family
    assert family == socket.AF_UNIX or transport.get_extra_info("ssl_object") is not None
    return family


@contextmanager
def socket_as(user):
    """The kernel notes the user of a socket when the socket listens or connects."""
    with socket.socket(socket.AF_UNIX) as sock:
        sock.setblocking(False)

        def act(call, *arguments):
            os.seteuid(user)
            try:
                call(*arguments)
            finally:
                os.seteuid(0)

        yield sock, act


async def test_servers_of_one_machine_forward_through_a_unix_socket(pair, security):
    assert await forward(pair, security) == socket.AF_UNIX


async def test_a_restarted_server_has_a_new_socket_and_is_found_again(pair, security):
    await forward(pair, security)
    before = pair.servers[2]._frames.local_socket
    await pair.stop(2)
    restarted = await pair.start(2, security=security)
    assert await forward(pair, security, chunk=6) == socket.AF_UNIX
    assert restarted._frames.local_socket != before


@pytest.mark.parametrize("name", ["", "of-another-machine", "too-long" * 20, "a\0b"])
async def test_appends_are_forwarded_over_tls_if_the_named_socket_is_not_here(pair, security, name):
    pair.servers[2]._frames.local_socket = name
    assert await forward(pair, security) == socket.AF_INET


async def test_the_socket_of_another_server_is_not_used(pair, security):
    third = await pair.start(3, security=security)
    pair.servers[2]._frames.local_socket = third._frames.local_socket
    assert await forward(pair, security) == socket.AF_INET
    assert third.service.appended_bytes == 0


@as_root
async def test_a_socket_of_another_user_gets_no_ticket(pair, security):
    pair.servers[2]._frames.local_socket = name = os.urandom(8).hex()
    with socket_as(12345) as (listener, act):
        listener.bind(localsocket.PREFIX + name)
        act(listener.listen)
        assert await forward(pair, security) == socket.AF_INET
        with listener.accept()[0] as accepted:
            assert accepted.recv(1) == b""


@as_root
async def test_another_user_is_disconnected_before_the_first_byte(pair):
    server = pair.servers[1]._frames
    with socket_as(12345) as (sock, act):
        act(sock.connect, localsocket.PREFIX + server.local_socket)
        async with asyncio.timeout(3):  # less than an admitted caller has for its HELLO
            assert await asyncio.get_running_loop().sock_recv(sock, 1) == b""


async def test_the_unix_socket_needs_the_same_tickets(pair):
    async def connect(token):
        sock = localsocket.connect_locally(pair.servers[1]._frames.local_socket)
        raw = FrameClient("local", lambda: Hello(PROTOCOL_VERSION, token))
        await asyncio.get_running_loop().create_unix_connection(lambda: raw, sock=sock)
        client = pair.client_on(raw)
        await raw._greet(5)
        return client

    with pytest.raises(CloudVergeError) as caught:
        await connect("no ticket")
    assert caught.value.code == Code.UNAUTHORIZED
    client = await connect(pair.entry(1))
    with pytest.raises(CloudVergeError) as caught:
        await client.append(5, 0, b"x", ticket=pair.ticket("read"))
    assert caught.value.code in (Code.UNAUTHORIZED, Code.FORBIDDEN)


async def test_a_server_without_tls_has_no_unix_socket(cluster):
    await cluster.start(1)
    assert (await cluster.client(1)).raw.server.local_socket == ""


async def test_a_server_with_tls_refuses_plain_text(cluster, security):
    await cluster.start(1, security=security)
    with pytest.raises(CloudVergeError) as caught:
        await cluster.client(1)
    assert caught.value.code == Code.UNREACHABLE


async def test_a_server_without_tls_refuses_a_public_address(cluster, tmp_path):
    server = await cluster.start(1)
    with pytest.raises(ProtocolFault):
        await server.listen("0.0.0.0", 0)
