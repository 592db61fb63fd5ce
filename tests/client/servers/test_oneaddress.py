"""The ways to a server: proxies, routes, the race, and silence in a tunnel."""

import ssl
from functools import partial

import pytest
import trio
import trustme
from wsproto import ConnectionType, WSConnection, events

from cloudverge_client.account.clusteraddress import remote, routed
from cloudverge_client.servers import dialing
from cloudverge_client.servers.route import Route
from cloudverge_client.servers.tlserrors import Untrusted
from cloudverge_client.servers.tunnel import IDLE_S, PROMPT, Tunnel
from cloudverge_client.servers.webproxy import proxy_for
from cloudverge_protocol.errors import Unavailable

FRONT = ("files.example.org", 443)
HOST = "127.0.0.1"


@pytest.mark.parametrize(
    ("exceptions", "is_used"),
    [
        ("", True),
        ("*", False),
        ("a, .example.org", False),
        ("ample.org", True),
        ("files.example.org:443", False),
    ],
)
def test_no_proxy_names_domains(exceptions, is_used):
    assert bool(proxy_for(FRONT, {"HTTPS_PROXY": "proxy:3128", "NO_PROXY": exceptions})) == is_used


def test_no_proxy_names_networks():
    assert proxy_for(("192.0.2.7", 443), {"https_proxy": "proxy:3128", "no_proxy": "192.0.2.0/24"}) is None


@pytest.mark.parametrize(
    "url", ["socks5://ann:s3cret@proxy:1", "http://ann:s3cret@proxy:x", "http://ann:s3cret@"]
)
def test_a_proxy_that_cannot_be_used_is_reported_without_its_password(url):
    with pytest.raises(Unavailable, match="HTTPS_PROXY") as raised:
        proxy_for(FRONT, {"HTTPS_PROXY": url})
    assert "s3cret" not in f"{raised.value} {raised.value.__context__}"


def test_loopback_is_dialled_only_for_a_cluster_of_this_machine_or_if_the_user_named_it():
    near = (HOST, 7421)
    route = partial(Route, "https://files.example.org", metaserver=near)
    assert not any(
        route(FRONT).may_dial((host, 7421)) for host in (HOST, "localhost", "::1", "::ffff:127.0.0.2")
    )
    assert route(FRONT).may_dial(("192.0.2.7", 7421))
    assert route(FRONT, given=near).may_dial(near)
    assert route((HOST, 7420)).may_dial(near)


# --- silence ---


class Line:
    """A wire whose other end is the test."""

    sent_at = 0.0

    def __init__(self):
        self._relay = WSConnection(ConnectionType.SERVER)
        self._to_client, self._arriving = trio.open_memory_channel(100)

    async def send(self, buffers):
        self.last_sent = b"".join(buffers)
        self._relay.receive_data(self.last_sent)
        if any(isinstance(event, events.Request) for event in self._relay.events()):
            self.say(events.AcceptConnection())

    def say(self, event):
        self._to_client.send_nowait(self._relay.send(event))

    async def receive_into(self, view):
        data = await self._arriving.receive()
        view[: len(data)] = data
        return len(data)


@pytest.mark.trio
async def test_a_tunnel_names_its_program_because_cloudflare_challenges_others():
    await Tunnel(line := Line(), PROMPT).upgrade("files.example.org", "/relay/auth")
    assert b"user-agent: CloudVerge/" in line.last_sent


async def seconds_until_given_up(meanwhile):
    line = Line()
    tunnel = Tunnel(line, PROMPT)
    await tunnel.upgrade("files.example.org", "/relay/auth")
    async with trio.open_nursery() as nursery:
        nursery.start_soon(meanwhile, tunnel, line)
        with pytest.raises(ConnectionResetError):
            await tunnel.receive_into(memoryview(bytearray(10)))
    return trio.current_time()


@pytest.mark.trio
async def test_a_tunnel_fails_four_seconds_after_a_message_without_an_answer(autojump_clock):
    async def ask(tunnel, line):
        await trio.sleep(10)
        await tunnel.send([b"request"])

    assert await seconds_until_given_up(ask) == pytest.approx(14, abs=0.5)


@pytest.mark.trio
async def test_a_slow_upload_keeps_a_tunnel_open_while_the_relay_confirms_it(autojump_clock):
    async def upload(tunnel, line):
        await tunnel.send([bytes(100_000)])
        for _ in range(30):
            await trio.sleep(3)
            line.say(events.BytesMessage(b""))

    assert await seconds_until_given_up(upload) == pytest.approx(90 + IDLE_S, abs=0.5)


# --- the race ---


async def listening(nursery, authority, answer=b""):
    """The port of a TLS server that sends ``answer`` after the first bytes."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    authority.issue_cert(HOST).configure_cert(context)

    async def serve(stream):
        try:
            await stream.receive_some()
            await stream.send_all(answer)
            await stream.receive_some()
        except trio.BrokenResourceError:
            pass

    (listener,) = await nursery.start(partial(trio.serve_ssl_over_tcp, serve, 0, context, host=HOST))
    return listener.transport_listener.socket.getsockname()[1]


def tls_for(cluster, public, front_port):
    url = f"https://{HOST}:{front_port}"
    tls = routed(remote(url, None, None, cluster.cert_pem.bytes().decode()), url).tls()
    tls.outer = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    public.configure_trust(tls.outer)
    return tls


@pytest.mark.trio
@pytest.mark.parametrize(
    "answer",
    [
        b'HTTP/1.1 403 No\r\ncontent-length: 35\r\n\r\n{"code":"FORBIDDEN","message":"no"}',
        b"HTTP/1.1 302 Sign in\r\nlocation: /portal\r\ncontent-length: 0\r\n\r\n",
        b"no HTTP at all\r\n\r\n",
    ],
)
async def test_neither_a_proxy_nor_a_stranger_at_the_direct_address_can_refuse_a_user(nursery, answer):
    cluster, public = trustme.CA(), trustme.CA()
    tls = tls_for(cluster, public, await listening(nursery, public, answer))
    with pytest.raises(Unavailable, match="through https") as raised:
        await dialing.dial(HOST, await listening(nursery, trustme.CA()), tls=tls, timeout_s=30)
    assert not isinstance(raised.value, Untrusted)


@pytest.mark.trio
async def test_the_direct_way_works_while_the_relay_does_not_even_if_the_relay_won_last(nursery):
    cluster, public = trustme.CA(), trustme.CA()
    tls, port = tls_for(cluster, public, await listening(nursery, public)), await listening(nursery, cluster)
    tls.relayed[HOST, port] = True
    (await dialing.dial(HOST, port, tls=tls, timeout_s=30)).close()
    assert not tls.relayed
