"""The parts of the one address that need no cluster."""

import ssl
from functools import partial

import pytest
import trio
import trustme

from cloudverge_web.front import tunnellimits
from cloudverge_web.front.forwarded import client_behind
from cloudverge_web.front.targets import Targets
from cloudverge_web.front.tunnellimits import PER_ADDRESS, YOUNG_PER_CHUNKSERVER, YOUNG_S, TunnelLimits
from cloudverge_wire.publicurl import networks_in

HOST = "127.0.0.1"


@pytest.mark.parametrize(
    ("peer", "forwarded", "client"),
    [
        ("192.0.2.1", ["192.0.2.9"], "192.0.2.1"),
        (HOST, [], HOST),
        (HOST, ["192.0.2.9, 192.0.2.1"], "192.0.2.1"),
        (HOST, ["192.0.2.9", "192.0.2.1:5000, 10.1.2.3"], "192.0.2.1"),
        (HOST, ["10.0.0.1, 192.0.2.1"], "192.0.2.1"),
        (HOST, ["192.0.2.9, nonsense"], HOST),
        ("::ffff:127.0.0.1", ["[2001:db8::1]:5000"], "2001:db8::1"),
    ],
)
def test_the_client_is_the_rightmost_address_that_is_not_a_trusted_proxy(peer, forwarded, client):
    assert client_behind(peer, forwarded, networks_in("127.0.0.1, 10.0.0.0/8")) == client


def test_an_ipv6_network_has_a_limited_number_of_tunnels():
    limits = TunnelLimits()
    seats = [limits.take(f"2001:db8::{number:x}", "", 0) for number in range(PER_ADDRESS + 1)]
    assert [seat is None for seat in seats] == [False] * PER_ADDRESS + [True]
    assert limits.take("192.0.2.1", "", 0)
    limits.give_back(seats[0])
    assert limits.take("2001:db8::1", "", 0)


def test_all_addresses_together_have_a_limit(monkeypatch):
    monkeypatch.setattr(tunnellimits, "IN_ALL", 2)
    limits = TunnelLimits()
    assert [bool(limits.take(f"192.0.2.{number}", "", 0)) for number in range(3)] == [True, True, False]


def test_young_tunnels_to_each_chunkserver_are_limited():
    take = partial(TunnelLimits().take, "192.0.2.1")
    assert all(take("a:1", 0) for _ in range(YOUNG_PER_CHUNKSERVER))
    assert not take("a:1", 1)
    assert take("b:1", 1)
    assert take("a:1", YOUNG_S)


@pytest.mark.trio
async def test_a_registered_address_without_the_clusters_certificate_gets_no_tunnel(nursery):
    cluster, trusting = trustme.CA(), ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    cluster.configure_trust(trusting)

    async def shake(stream):
        try:
            await stream.do_handshake()
        except trio.BrokenResourceError:
            pass

    addresses = []
    for authority in (cluster, trustme.CA()):
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        authority.issue_cert(HOST).configure_cert(context)
        (listener,) = await nursery.start(partial(trio.serve_ssl_over_tcp, shake, 0, context, host=HOST))
        addresses.append(listener.transport_listener.socket.getsockname())

    async def registered():
        return addresses

    targets = Targets({}, registered, trusting)
    ours, other = [await targets.find(f"{host}:{port}") for host, port in addresses]
    await (await targets.connect(ours)).aclose()
    with pytest.raises(trio.BrokenResourceError):
        await targets.connect(other)


@pytest.mark.trio
async def test_unknown_keys_make_at_most_one_request_a_second(autojump_clock):
    asked = []

    async def registered():
        asked.append(trio.current_time())
        return []

    targets = Targets({}, registered, ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT))
    for number in range(15):
        assert await targets.find(f"unknown-{number}") is None
        await trio.sleep(0.1)
    assert len(asked) == 2
