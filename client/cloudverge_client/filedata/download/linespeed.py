"""Measures how fast bytes arrive, so that no more is requested than a slow line can bring in time. Pure.

Without this, reads ahead of need would fill a slow line with bytes that arrive after their time limit, and the reads
of programs would fail.
"""

import math
from typing import Final

from cloudverge_protocol.ids import BLOCK_BYTES

FETCH_S: Final = 1.0  # a slow line must bring one request in this time,
AHEAD_S: Final = 4.0  # and all read-ahead in this time
WINDOW_S: Final = 1.0
SLOWEST_BYTES_PER_S: Final = 32 * 1024


class LineSpeed:
    """The bytes per second of all requests together. It has no limit until a request has taken ``WINDOW_S``."""

    def __init__(self) -> None:
        self.bytes_per_s = math.inf
        self._pending = 0
        self._since = 0.0
        self._arrived = 0

    def asked(self, now: float) -> None:
        """A request begins."""
        if not self._pending:
            self._since, self._arrived = now, 0
        self._pending += 1

    def ended(self, length: int, now: float) -> None:
        """A request has brought ``length`` bytes; 0: it failed."""
        self._pending -= 1
        self._arrived += length
        taken_s = now - self._since
        if taken_s >= WINDOW_S:
            self.bytes_per_s = max(SLOWEST_BYTES_PER_S, self._arrived / taken_s)
            self._since, self._arrived = now, 0
        elif not self._pending and length:  # the line was not busy all the time: it may be faster
            self.bytes_per_s = max(self.bytes_per_s, self._arrived / max(1e-4, taken_s))

    def of_request(self, most: int) -> int:
        """How many bytes one request may ask for, at most ``most``: whole blocks."""
        count = int(min(most, self.bytes_per_s * FETCH_S))
        return max(BLOCK_BYTES, count - count % BLOCK_BYTES)

    def ahead(self, most: int) -> int:
        """How many bytes may be requested ahead of need at a time, at most ``most``."""
        return int(min(most, self.bytes_per_s * AHEAD_S))
