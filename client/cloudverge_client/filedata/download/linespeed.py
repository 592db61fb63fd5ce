"""Measures how fast bytes arrive, so that no more is requested than a slow network can bring in time. Pure.

Without this, read-ahead would fill a slow network with bytes that arrive after their time limit, and the reads of
programs would fail.
"""

import math
from collections import deque
from typing import Final

from cloudverge_client.filedata.pace import Pace
from cloudverge_protocol.ids import BLOCK_BYTES

FETCH_S: Final = 1.0  # one request is only as large as the network can bring in this time
AHEAD_S: Final = 4.0  # all read-ahead together must arrive in this time
PIECE_S: Final = 0.05  # on a slow network, one request for read-ahead must arrive in this time
QUEUE_S: Final = 0.1  # requested read-ahead may take this long, plus two round trips; a seek waits behind it
SHORT_QUEUE_S: Final = 0.02  # replaces ``QUEUE_S`` while the program seeks
LATENCIES: Final = 8
ROUND_TRIPS: Final = 32
NEARBY_S: Final = 0.003
FIRST_BYTES_PER_S: Final = 8e6
# From this speed on, requested read-ahead is not limited: it arrives soon, and a short queue would run empty.
FAST_BYTES_PER_S: Final = 16e6
# The largest request until the network has shown that it brings more in ``FETCH_S``.
UNTRIED_BYTES: Final = 256 * 1024
WINDOW_S: Final = 1.0
SLOWEST_BYTES_PER_S: Final = 32 * 1024


class LineSpeed:
    """The speed of all requests together. It counts as infinite until the network has been busy for ``WINDOW_S``.

    The speed is measured in *windows*: periods of about that length in which requests are in progress.
    """

    def __init__(self, pace: Pace | None = None) -> None:
        self._pace = pace or Pace()
        # The durations of requests that began on an idle network.
        self._latencies: deque[float] = deque(maxlen=LATENCIES)
        # The durations of the last small requests.
        self.round_trips_s: deque[float] = deque(maxlen=ROUND_TRIPS)
        # The fastest call of the last used connection: a round trip without transfer time or TCP's slow start.
        self.fastest_call_s = math.inf
        self._is_first = False
        self._best_bytes_per_s = 0.0  # the highest speed seen; a guess while ``bytes_per_s`` is infinite
        self.bytes_per_s = math.inf
        self._pending = 0
        self._since = 0.0
        # False if the window's first reply was partly sent before the window, which inflates the speed.
        self._began_idle = True
        self._arrived = 0

    def asked(self, now: float) -> None:
        """Note that a request begins."""
        if not self._pending:
            self._since, self._arrived, self._is_first = now, 0, True
            self._began_idle = True
        self._pending += 1

    def ended(self, length: int, now: float) -> None:
        """Note that a request has ended with ``length`` bytes, which is 0 if it failed."""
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
        elif not self._pending and length and self._began_idle:
            # The network is idle before the window is over. Such a short measurement may only raise the estimate.
            self.bytes_per_s = max(self.bytes_per_s, self._arrived / max(1e-4, taken_s))

    @property
    def usable(self) -> float:
        """The bytes per second within the user's limit."""
        return min(self.bytes_per_s, self._pace.bytes_per_s)

    @property
    def is_nearby(self) -> bool:
        """Whether round trips are so short that another request costs less than fetching bytes that may never
        be read.
        """
        return min(self.round_trips_s, default=0.0) < NEARBY_S

    @property
    def is_fast(self) -> bool:
        """Whether the network has been measured at ``FAST_BYTES_PER_S`` or more, and the user's limit allows that."""
        return min(self.usable, self._best_bytes_per_s) >= FAST_BYTES_PER_S

    def of_miss(self, most: int) -> int:
        """The size of the request for a cache miss, at most ``most``.

        It is small until the network has shown that it is fast, because a long request could time out.
        """
        return self.of_request(int(min(most, max(UNTRIED_BYTES, self._best_bytes_per_s * FETCH_S))))

    def of_piece(self, most: int) -> int:
        """The size of one request for read-ahead, at most ``most``.

        It is small on a slow network, and also before the speed is known, because a seek must wait behind it.
        """
        if self.usable < FAST_BYTES_PER_S:
            most = int(min(most, self.usable * PIECE_S))
        elif self._best_bytes_per_s < FAST_BYTES_PER_S:
            most = min(most, 2 * UNTRIED_BYTES)
        return self.of_miss(most)

    def on_line(self, *, expects_seeks: bool = False) -> float:
        """How many bytes of read-ahead may be requested at a time: just enough to keep the network busy.

        With ``expects_seeks`` it is fewer, so that a seek waits behind fewer bytes. That applies only once the speed is
        known, because measuring it needs a busy network.
        """
        rate = min(self.usable, self._best_bytes_per_s or FIRST_BYTES_PER_S)
        if rate >= FAST_BYTES_PER_S:
            return math.inf
        queue_s = QUEUE_S + 2 * min(self._latencies, default=0.0)
        if expects_seeks and self.bytes_per_s < math.inf:
            # The requested bytes must keep the network busy for the duration of one request, which is long if the bytes
            # come from a bucket. Otherwise the network would be idle in between, and its measured speed would fall
            # further and further.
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
