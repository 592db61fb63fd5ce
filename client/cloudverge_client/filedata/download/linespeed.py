"""Measures how fast bytes arrive, so that no more is requested than a slow line can bring in time. Pure.

Without this, reads ahead of need would fill a slow line with bytes that arrive after their time limit, and the reads
of programs would fail.
"""

import math
from collections import deque
from typing import Final

from cloudverge_client.filedata.pace import Pace
from cloudverge_protocol.ids import BLOCK_BYTES

FETCH_S: Final = 1.0  # a slow line must bring one request in this time,
AHEAD_S: Final = 4.0  # and all read-ahead in this time
PIECE_S: Final = 0.05  # of one request for read-ahead
QUEUE_S: Final = 0.1  # of requested read-ahead, beyond two round trips; a seek waits for it
SHORT_QUEUE_S: Final = 0.02  # the same beside seeks
LATENCIES: Final = 8
ROUND_TRIPS: Final = 32
NEARBY_S: Final = 0.003
FIRST_BYTES_PER_S: Final = 8e6
FAST_BYTES_PER_S: Final = 16e6  # such a line soon brings all read-ahead, and a short queue would run empty
UNTRIED_BYTES: Final = 256 * 1024  # of a request, until the line has brought more in ``FETCH_S``
WINDOW_S: Final = 1.0
SLOWEST_BYTES_PER_S: Final = 32 * 1024


class LineSpeed:
    """The bytes per second of all requests together. It has no limit until a request has taken ``WINDOW_S``."""

    def __init__(self, pace: Pace | None = None) -> None:
        self._pace = pace or Pace()
        self._latencies: deque[float] = deque(maxlen=LATENCIES)  # of first requests on an idle line
        self.round_trips_s: deque[float] = deque(maxlen=ROUND_TRIPS)  # of the last small requests
        self.fastest_call_s = math.inf  # of a connection; it has no time for a transfer or TCP's slow start
        self._is_first = False
        self._best_bytes_per_s = 0.0  # a guess while there is no limit
        self.bytes_per_s = math.inf
        self._pending = 0
        self._since = 0.0
        self._began_idle = True  # else the first reply of the window was partly sent before it
        self._arrived = 0

    def asked(self, now: float) -> None:
        """A request begins."""
        if not self._pending:
            self._since, self._arrived, self._is_first = now, 0, True
            self._began_idle = True
        self._pending += 1

    def ended(self, length: int, now: float) -> None:
        """A request has brought ``length`` bytes; 0: it failed."""
        self._pending -= 1
        self._arrived += length
        taken_s = now - self._since
        if self._is_first and length:
            self._latencies.append(taken_s)
        self._is_first = False
        self._best_bytes_per_s = max(self._best_bytes_per_s, self._arrived / max(1e-4, taken_s))
        if taken_s >= WINDOW_S:
            self.bytes_per_s = max(SLOWEST_BYTES_PER_S, self._arrived / taken_s)
            self._since, self._arrived, self._began_idle = now, 0, False
        elif not self._pending and length and self._began_idle:  # not busy all the time: it may be faster
            self.bytes_per_s = max(self.bytes_per_s, self._arrived / max(1e-4, taken_s))

    @property
    def usable(self) -> float:
        """The bytes per second within the user's limit."""
        return min(self.bytes_per_s, self._pace.bytes_per_s)

    @property
    def is_nearby(self) -> bool:
        """Whether another request costs less than bytes that may never be read."""
        return min(self.round_trips_s, default=0.0) < NEARBY_S

    @property
    def is_fast(self) -> bool:
        """Whether the network has shown that it brings a few MiB in a moment."""
        return min(self.usable, self._best_bytes_per_s) >= FAST_BYTES_PER_S

    def of_miss(self, most: int) -> int:
        """``of_request``, but little before the line has shown that it is fast. A long request would time out."""
        return self.of_request(int(min(most, max(UNTRIED_BYTES, self._best_bytes_per_s * FETCH_S))))

    def of_piece(self, most: int) -> int:
        """``of_miss`` for read-ahead. Pieces that were cut before the first measurement delay a later seek, too."""
        if self.usable < FAST_BYTES_PER_S:
            most = int(min(most, self.usable * PIECE_S))
        elif self._best_bytes_per_s < FAST_BYTES_PER_S:
            most = min(most, 2 * UNTRIED_BYTES)
        return self.of_miss(most)

    def on_line(self, *, expects_seeks: bool = False) -> float:
        """How many bytes of read-ahead keep the line busy. The first measurement needs the long queue."""
        rate = min(self.usable, self._best_bytes_per_s or FIRST_BYTES_PER_S)
        if rate >= FAST_BYTES_PER_S:
            return math.inf
        queue_s = QUEUE_S + 2 * min(self._latencies, default=0.0)
        if expects_seeks and self.bytes_per_s < math.inf:
            # With less than a request takes, as from a bucket, the line would be idle, and count as ever slower.
            short_s = max(SHORT_QUEUE_S + 2 * self.fastest_call_s, min(self.round_trips_s, default=0.0))
            queue_s = min(queue_s, short_s)
        return rate * queue_s

    def of_request(self, most: int) -> int:
        """How many bytes one request may ask for, at most ``most``: whole blocks."""
        count = int(min(most, self.usable * FETCH_S))
        return max(BLOCK_BYTES, count - count % BLOCK_BYTES)

    def ahead(self, most: int) -> int:
        """How many bytes may be requested ahead of need at a time, at most ``most``."""
        return int(min(most, self.usable * AHEAD_S))
