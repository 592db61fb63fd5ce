"""A line with a delay and a rate between two network namespaces of its own. Needs root.

It carries IP packets, so TCP meets what it meets on the internet: slow start, one shared queue, and losses when that is
full. (``longline`` forwards streams, which it can only delay. Many kernels lack netem.)

The MTU is 1,500 bytes. On a fast link, the kernel hands over up to 64 KiB of TCP segments at once, as it does to a network
card with segmentation offload. Otherwise this process would take the CPU time that the measured systems need.
"""

import contextlib
import ctypes
import fcntl
import multiprocessing
import os
import select
import signal
import struct
import subprocess
import time
from collections import deque
from collections.abc import Iterator
from multiprocessing.synchronize import Event
from typing import NamedTuple

SERVER, LAPTOP = "192.0.2.1", "192.0.2.2"  # reserved for examples, and reachable only inside the namespaces
QUEUE_S = 0.1
CLONE_NEWNET, TUNSETIFF, TUN_WITHOUT_HEADER = 0x40000000, 0x400454CA, 0x1001
TUNSETOFFLOAD, WITH_VIRTIO_HEADER, OFFLOAD_TCP4 = 0x400454D0, 0x4000, 0x3
VIRTIO_HEADER = struct.Struct("4xH4x")  # the size of the segments, or 0 for a single packet
TCP_IP_HEADER_BYTES = 52
FAST_BYTES_PER_S = 200e6 / 8
_fork = multiprocessing.get_context("fork")


class Ends(NamedTuple):
    """The prefixes of commands that run at each end, and the delay, which may be changed."""

    server: tuple[str, ...]
    laptop: tuple[str, ...]
    round_trip_s: ctypes.c_double


def wire_bytes(packet: bytes) -> int:
    """The size of the IP packets that one read from a device stands for."""
    (segment,), size = VIRTIO_HEADER.unpack_from(packet), len(packet) - VIRTIO_HEADER.size
    further_segments = (size - TCP_IP_HEADER_BYTES - 1) // segment if segment else 0
    return size + further_segments * TCP_IP_HEADER_BYTES


class Direction:
    """The packets on their way from one device to the other."""

    def __init__(self, source: int, target: int, bytes_per_s: float) -> None:
        self.source, self._target, self._bytes_per_s = source, target, bytes_per_s
        self.packets: deque[tuple[float, bytes]] = deque()  # with their times of arrival
        self._idle_at = 0.0

    def move(self, delay_s: float) -> None:
        """Take the new packets, and deliver those that have arrived."""
        now = time.monotonic()
        with contextlib.suppress(BlockingIOError):
            while packet := os.read(self.source, 66_000):
                if self._idle_at < now + QUEUE_S:
                    self._idle_at = max(self._idle_at, now) + wire_bytes(packet) / self._bytes_per_s
                    self.packets.append((self._idle_at + delay_s, packet))
        while self.packets and self.packets[0][0] <= now:
            os.write(self._target, self.packets.popleft()[1])


def enter(end: tuple[str, ...]) -> None:
    """Move the calling thread to the namespace of this end."""
    with open(end[-1].removeprefix("--net=")) as file:
        if ctypes.CDLL(None, use_errno=True).setns(file.fileno(), CLONE_NEWNET):
            raise OSError(ctypes.get_errno(), f"cannot enter {file.name}")


def _device(end: tuple[str, ...], own: str, other: str, is_fast: bool) -> int:
    enter(end)
    device = os.open("/dev/net/tun", os.O_RDWR | os.O_NONBLOCK)
    fcntl.ioctl(device, TUNSETIFF, struct.pack("16sH22x", b"line", TUN_WITHOUT_HEADER | WITH_VIRTIO_HEADER))
    fcntl.ioctl(device, TUNSETOFFLOAD, OFFLOAD_TCP4 if is_fast else 0)
    with open("/proc/sys/net/ipv4/tcp_no_metrics_save", "w") as file:  # of this namespace only
        file.write("1")  # no connection learns from that of another system, or with another delay
    route = f"route add {other} dev line congctl cubic"
    for words in ("link set lo up", f"address add {own}/32 dev line", "link set line up", route):
        subprocess.run(["ip", *words.split()], check=True)
    return device


def _carry(ends: Ends, bytes_per_s: float, ready: Event) -> None:
    signal.signal(signal.SIGINT, signal.SIG_IGN)  # the mounts need the link until they have ended
    is_fast = bytes_per_s >= FAST_BYTES_PER_S
    server, laptop = (
        _device(ends.server, SERVER, LAPTOP, is_fast),
        _device(ends.laptop, LAPTOP, SERVER, is_fast),
    )
    both = [Direction(server, laptop, bytes_per_s), Direction(laptop, server, bytes_per_s)]
    tick_s = 0 if is_fast else 0.001
    os.nice(-10)  # a busy machine must not lengthen the line
    ready.set()
    while True:
        due = min((each.packets[0][0] for each in both if each.packets), default=None)
        select.select([server, laptop], [], [], None if due is None else max(tick_s, due - time.monotonic()))
        for each in both:
            each.move(ends.round_trip_s.value / 2)


@contextlib.contextmanager
def packet_line(round_trip_s: float, bits_per_s: float) -> Iterator[Ends]:
    """A line with this rate in each direction. Its ends have the addresses ``SERVER`` and ``LAPTOP``."""
    names = [f"cv-line-{os.getpid()}-{end}" for end in ("server", "laptop")]
    server, laptop = (("nsenter", f"--net=/run/netns/{name}") for name in names)
    ends = Ends(server, laptop, _fork.RawValue(ctypes.c_double, round_trip_s))
    with contextlib.ExitStack() as stack:
        for name in names:
            subprocess.run(["ip", "netns", "add", name], check=True)
            stack.callback(subprocess.run, ["ip", "netns", "delete", name], check=False)
        ready = _fork.Event()
        process = _fork.Process(target=_carry, args=(ends, bits_per_s / 8, ready))
        process.start()
        stack.callback(process.join)
        stack.callback(process.kill)
        if not ready.wait(20):
            raise RuntimeError("the line did not start")
        yield ends
