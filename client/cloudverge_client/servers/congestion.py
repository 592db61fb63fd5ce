"""Tells a congested network from a silent server (invariant I30). Pure: times are passed in.

While a slow network is full, TCP can give one connection nothing for many seconds. A request that timed out would
be repeated, although its first reply still comes, and that would fill the network even more.
"""

import math
from typing import Final

# A server sends a frame (one message) at once, so only a congested network makes its arrival take this long.
SLOW_FRAME_S: Final = 1.0
LASTS_S: Final = 25.0
IDLE_S: Final = 4.0
SILENCE_S: Final = 40.0  # the longest silence of one connection that congestion excuses


class Congestion:
    """The state of the network, shared by all connections that read chunks. It is congested up to the time ``until``.

    ``received_bytes`` includes parts of frames.
    """

    def __init__(self) -> None:
        self.received_bytes = 0
        self.until = self._received_at = -math.inf

    def received(self, length: int, frame_began: float, now: float) -> None:
        """Count received bytes of a frame that began at ``frame_began``. A slow frame shows congestion."""
        self.received_bytes += length
        self._received_at = now
        if now >= frame_began + SLOW_FRAME_S:
            self.until = now + LASTS_S

    def deadline(self, usual: float, progress_at: float, *, is_within_frame: bool) -> float:
        """The time at which a call fails that has made no progress since ``progress_at``: ``usual``, or later.

        ``usual`` is the deadline without congestion. If no reply has begun to arrive (``is_within_frame`` is false),
        the server may be hanging. The deadline is then extended only while other connections receive bytes.
        """
        excused_until = self.until if is_within_frame else min(self.until, self._received_at + IDLE_S)
        return max(usual, min(excused_until, progress_at + SILENCE_S))
