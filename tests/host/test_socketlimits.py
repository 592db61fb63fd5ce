"""Sockets get fixed buffers only if the kernel grants them. Otherwise, its own tuning must stay on."""

import socket

import pytest

from cloudverge_client.servers.transport import PlainTransport
from cloudverge_host import socketlimits
from cloudverge_wire.listen import tune_stream


class NotingSocket(socket.socket):
    fixed = frozenset()

    def setsockopt(self, level, option, value):
        if level == socket.SOL_SOCKET and option in (socket.SO_RCVBUF, socket.SO_SNDBUF):
            self.fixed |= {option}
        super().setsockopt(level, option, value)


@pytest.mark.parametrize("tune", [PlainTransport, tune_stream], ids=["client", "server"])
@pytest.mark.parametrize(
    ("limits", "fixed"),
    [
        ({"rmem_max": 212_992, "wmem_max": 212_992}, set()),
        ({"rmem_max": 4 << 20, "wmem_max": 212_992}, {socket.SO_RCVBUF}),
        ({"rmem_max": 8 << 20, "wmem_max": 4 << 20}, {socket.SO_RCVBUF, socket.SO_SNDBUF}),
        ({}, set()),
    ],
)
def test_a_buffer_is_fixed_only_if_the_limit_allows_its_size(tmp_path, monkeypatch, tune, limits, fixed):
    monkeypatch.setattr(socketlimits, "SETTINGS", tmp_path)
    for name, limit in limits.items():
        (tmp_path / name).write_text(f"{limit}\n")
    with NotingSocket() as sock:
        tune(sock)
        assert sock.fixed == fixed


@pytest.mark.parametrize("tune", [PlainTransport, tune_stream])
def test_a_connection_with_a_large_receive_buffer_may_offer_a_window_of_that_size(
    tune, tmp_path, monkeypatch
):
    monkeypatch.setattr(socketlimits, "SETTINGS", tmp_path)
    (tmp_path / "rmem_max").write_text(f"{4 << 20}\n")
    with (
        socket.create_server(("127.0.0.1", 0)) as server,
        socket.create_connection(server.getsockname()) as sock,
    ):
        tune(sock)
        assert sock.getsockopt(socket.IPPROTO_TCP, socket.TCP_WINDOW_CLAMP) >= 4 << 20
