"""A line with a delay and a rate between two network namespaces of its own. Needs root.

It carries IP packets, so TCP meets what it meets on the internet: slow start, one shared queue, and losses when that is
full. (``longline`` forwards streams, which it can only delay. Many kernels lack netem.)
"""

import contextlib
import ctypes
import fcntl
import multiprocessing
import os
import select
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
_fork = multiprocessing.get_context("fork")


class Ends(NamedTuple):
    """The prefixes of commands that run at each end."""

    server: tuple[str, ...]
    laptop: tuple[str, ...]


class Direction:
    """The packets on their way from one device to the other."""

    def __init__(self, source: int, target: int, delay_s: float, bytes_per_s: float) -> None:
        self.source, self._target, self._delay_s, self._bytes_per_s = source, target, delay_s, bytes_per_s
        self.packets: deque[tuple[float, bytes]] = deque()  # with their times of arrival
        self._idle_at = 0.0

    def move(self) -> None:
        """Take the new packets, and deliver those that have arrived."""
        now = time.monotonic()
        with contextlib.suppress(BlockingIOError):
            while packet := os.read(self.source, 2048):
                if self._idle_at < now + QUEUE_S:
                    self._idle_at = max(self._idle_at, now) + len(packet) / self._bytes_per_s
                    self.packets.append((self._idle_at + self._delay_s, packet))
        while self.packets and self.packets[0][0] <= now:
            os.write(self._target, self.packets.popleft()[1])


def _device(namespace: str, own: str, other: str) -> int:
    with open(f"/run/netns/{namespace}") as file:
        if ctypes.CDLL(None, use_errno=True).setns(file.fileno(), CLONE_NEWNET):
            raise OSError(ctypes.get_errno(), f"cannot enter {namespace}")
    device = os.open("/dev/net/tun", os.O_RDWR | os.O_NONBLOCK)
    fcntl.ioctl(device, TUNSETIFF, struct.pack("16sH22x", b"line", TUN_WITHOUT_HEADER))
    route = f"route add {other} dev line congctl cubic"
    for words in ("link set lo up", f"address add {own}/32 dev line", "link set line up", route):
        subprocess.run(["ip", *words.split()], check=True)
    return device


def _carry(names: list[str], delay_s: float, bytes_per_s: float, ready: Event) -> None:
    server, laptop = _device(names[0], SERVER, LAPTOP), _device(names[1], LAPTOP, SERVER)
    both = [Direction(*ends, delay_s, bytes_per_s) for ends in ((server, laptop), (laptop, server))]
    os.nice(-10)  # a busy machine must not lengthen the line
    ready.set()
    while True:
        due = min((each.packets[0][0] for each in both if each.packets), default=None)
        select.select([server, laptop], [], [], None if due is None else max(0.001, due - time.monotonic()))
        for each in both:
            each.move()


@contextlib.contextmanager
def packet_line(round_trip_s: float, bits_per_s: float) -> Iterator[Ends]:
    """A line with this rate in each direction. Its ends have the addresses ``SERVER`` and ``LAPTOP``."""
    names = [f"cv-line-{os.getpid()}-{end}" for end in Ends._fields]
    with contextlib.ExitStack() as stack:
        for name in names:
            subprocess.run(["ip", "netns", "add", name], check=True)
            stack.callback(subprocess.run, ["ip", "netns", "delete", name], check=False)
        ready = _fork.Event()
        process = _fork.Process(target=_carry, args=(names, round_trip_s / 2, bits_per_s / 8, ready))
        process.start()
        stack.callback(process.join)
        stack.callback(process.kill)
        if not ready.wait(20):
            raise RuntimeError("the line did not start")
        yield Ends(*(("nsenter", f"--net=/run/netns/{name}") for name in names))
