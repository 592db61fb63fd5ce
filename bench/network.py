"""The network of a run: its round trips, its socket limits, and what one plain TCP connection achieves on it."""

import contextlib
import ctypes
import os
import socket
import statistics
import tempfile
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path

from measure import MiB, sh
from packetline import SERVER, Ends, enter, packet_line

CLONE_NEWNS = 0x20000
ECHOES, TIMEOUT_S = 31, 60
CALIBRATION_MS, OVERHEAD_MAX_MS = 1, 0.5
LIMITING_MODULE = """
import _socket, socket

def setsockopt(self, level, option, value, *more):
    if level == socket.SOL_SOCKET and option in (socket.SO_SNDBUF, socket.SO_RCVBUF):
        value = min(value, {limit})
    _socket.socket.setsockopt(self, level, option, value, *more)

socket.socket.setsockopt = setsockopt
"""


@dataclass(frozen=True)
class Network:
    ends: Ends
    round_trips_ms: list[float]
    mbit: float
    socket_limit: int | None
    overhead_ms: float  # what the link adds to each round trip by waking up

    def each_round_trip(self, results: Path) -> Iterator[Path]:
        """Set each round trip in turn, and yield the folder for its results. Systems start and stop without a delay."""
        for round_trip_ms in self.round_trips_ms:
            print(f"  round trip of {round_trip_ms:g} ms", flush=True)
            self.ends.round_trip_s.value = max(0, round_trip_ms - self.overhead_ms) / 1000
            (folder := results / f"{round_trip_ms:g}ms").mkdir(exist_ok=True)
            yield folder
        self.ends.round_trip_s.value = 0

    def plain_tcp(self, size: int) -> dict[str, float]:
        """Each direction includes its slow start, and one byte that confirms or requests the data."""
        with _connection(self.ends) as (client, server):
            return dict(
                stream_up=size / 1e6 / _stream_s(client, server, size),
                stream_down=size / 1e6 / _stream_s(server, client, size),
                round_trip=_round_trip_ms(client, server),
            )

    def note(self) -> str:
        limit = f"; CloudVerge has socket limits of {self.socket_limit:,}" if self.socket_limit else ""
        return f"one TCP connection with the kernel's buffers; the network has {self.mbit:g} Mbit/s, MTU 1,500 and CUBIC{limit}"


def _socket_at(end: tuple[str, ...]) -> socket.socket:
    with ThreadPoolExecutor(1, initializer=enter, initargs=(end,)) as thread:
        sock = thread.submit(socket.socket).result()
    sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    sock.settimeout(TIMEOUT_S)
    return sock


@contextlib.contextmanager
def _connection(ends: Ends) -> Iterator[tuple[socket.socket, socket.socket]]:
    with _socket_at(ends.server) as listener, _socket_at(ends.laptop) as client:
        listener.bind((SERVER, 0))
        listener.listen()
        client.connect(listener.getsockname())
        with listener.accept()[0] as server:
            server.settimeout(TIMEOUT_S)
            yield client, server


def _round_trip_ms(client: socket.socket, server: socket.socket) -> float:
    return 1000 * statistics.median(_byte_s(client, server) + _byte_s(server, client) for _ in range(ECHOES))


def _byte_s(sender: socket.socket, receiver: socket.socket) -> float:
    began = time.perf_counter()
    sender.send(b".")
    receiver.recv(1)
    return time.perf_counter() - began


def _stream_s(sender: socket.socket, receiver: socket.socket, size: int) -> float:
    piece, buffer, left, began = os.urandom(MiB), bytearray(MiB), size, time.perf_counter()
    with ThreadPoolExecutor(1) as thread:
        thread.map(sender.sendall, [piece] * (size // MiB))
        while left:
            left -= receiver.recv_into(buffer)
    return time.perf_counter() - began + _byte_s(receiver, sender)


def _limit_sockets(ends: Ends, limit: int, folder: Path) -> None:
    """Imitate ``rmem_max`` and ``wmem_max`` for the Python programs that we start. A namespace has none of its own."""
    folder.chmod(0o755)  # servers run as other users
    (folder / "sitecustomize.py").write_text(LIMITING_MODULE.format(limit=limit))
    os.environ["PYTHONPATH"] = str(folder)
    (folder / "limit").write_text(f"{limit}\n")
    for end in (ends.server, ends.laptop):
        for name in ("rmem_max", "wmem_max"):
            sh([*end, "mount", "--bind", folder / "limit", f"/proc/sys/net/core/{name}"])


@contextlib.contextmanager
def open_network(round_trips_ms: list[float], mbit: float, socket_limit: int | None) -> Iterator[Network]:
    """With a socket limit, this process moves to a mount namespace of its own."""
    if socket_limit:
        if ctypes.CDLL(None, use_errno=True).unshare(CLONE_NEWNS):
            raise OSError(ctypes.get_errno(), "cannot create a mount namespace")
        sh(["mount", "--make-rslave", "/"])
    with packet_line(CALIBRATION_MS / 1000, mbit * 1e6) as ends, tempfile.TemporaryDirectory() as folder:
        if socket_limit:
            _limit_sockets(ends, socket_limit, Path(folder))
        with _connection(ends) as pair:
            overhead_ms = min(_round_trip_ms(*pair) - CALIBRATION_MS, OVERHEAD_MAX_MS)
        yield Network(ends, round_trips_ms, mbit, socket_limit, overhead_ms)
