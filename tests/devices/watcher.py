"""A program that watches folders and files with inotify."""

import ctypes
import os
import select
import struct
import time
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

NAMES = {
    0x2: "MODIFY", 0x4: "ATTRIB", 0x8: "CLOSE_WRITE", 0x40: "MOVED_FROM", 0x80: "MOVED_TO", 0x100: "CREATE",
    0x200: "DELETE", 0x400: "DELETE_SELF", 0x800: "MOVE_SELF",
}  # fmt: skip
_HEADER = struct.Struct("iIII")
_libc = ctypes.CDLL(None, use_errno=True)


class Heard(NamedTuple):
    """One event. ``at`` is the time at which it was read."""

    kind: str
    name: str
    cookie: int
    at: float


class Watcher:
    """Collects the events of ``paths``."""

    def __init__(self, *paths: Path) -> None:
        self._fd = _libc.inotify_init1(os.O_NONBLOCK | os.O_CLOEXEC)
        self.heard: list[Heard] = []
        for path in paths:
            assert _libc.inotify_add_watch(self._fd, os.fsencode(path), sum(NAMES)) > 0

    def close(self) -> None:
        os.close(self._fd)

    def forget(self) -> None:
        """Read all events up to now, and forget them."""
        while select.select([self._fd], [], [], 0)[0]:
            self._read()
        self.heard.clear()

    def listen(self, within_s: float, quiet_s: float = 60.0) -> None:
        """Collect events for this time, or until there was none for ``quiet_s`` after the first one."""
        ends_at = time.monotonic() + within_s
        while (left_s := ends_at - time.monotonic()) > 0:
            wait_s = min(left_s, quiet_s) if self.heard else left_s
            if not select.select([self._fd], [], [], wait_s)[0]:
                return
            self.heard += self._read()

    def _read(self) -> list[Heard]:
        return list(_decoded(os.read(self._fd, 1 << 20)))

    def wait_for(self, kind: str, name: str, within_s: float = 60.0) -> Heard:
        """The first event of this kind and name."""
        ends_at = time.monotonic() + within_s
        while time.monotonic() < ends_at:
            for event in self.heard:
                if (event.kind, event.name) == (kind, name):
                    return event
            self.listen(0.01)
        raise AssertionError(f"no {kind} of {name} within {within_s:g} s: {self.said()}")

    def said(self) -> list[tuple[str, str]]:
        """All events as (kind, name)."""
        return [(event.kind, event.name) for event in self.heard]


def _decoded(data: bytes) -> Iterator[Heard]:
    now = time.monotonic()
    while data:
        _, mask, cookie, size = _HEADER.unpack_from(data)
        end = _HEADER.size + size
        name = data[_HEADER.size : end].rstrip(b"\0").decode()
        yield from (Heard(kind, name, cookie, now) for bit, kind in NAMES.items() if mask & bit)
        data = data[end:]
