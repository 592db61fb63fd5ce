"""Estimates how fast a *lane*, a series of appends to chunks (``appender``), sends its bytes. Pure.

That decides the size of its appends, and how often it asks for receipts.
"""

from typing import Final

# With a higher first guess, the first appends would take longer on a slow network than an fsync waits for progress.
FIRST_BYTES_PER_S: Final = 256e3
SLOWEST_PARCEL_BYTES: Final = 64 * 1024
SLOWER: Final = 64  # the factor by which a timeout lowers the estimate; successful appends raise it soon
KEPT_SHARE: Final = 0.7  # the weight that earlier measurements keep when a new one is added


class LaneSpeed:
    """A moving average of the speed. It averages bytes and seconds separately, not their ratio, because two replies
    that arrive together would give a huge rate.
    """

    def __init__(self) -> None:
        self.bytes_per_s = FIRST_BYTES_PER_S
        self.is_known = False
        self._bytes = self._seconds = 0.0
        self._answered_at = 0.0

    def answered(self, length: int, sent_at: float, now: float) -> None:
        """Measure an append of ``length`` bytes whose reply has just arrived."""
        taken_s = max(1e-4, now - max(sent_at, self._answered_at))
        self._answered_at = now
        if length >= SLOWEST_PARCEL_BYTES:
            self._bytes = self._bytes * KEPT_SHARE + length
            self._seconds = self._seconds * KEPT_SHARE + taken_s
            self.bytes_per_s, self.is_known = min(1e9, self._bytes / self._seconds), True

    def timed_out(self) -> None:
        """Lower the estimate after an append has timed out."""
        self.bytes_per_s = max(SLOWEST_PARCEL_BYTES, self.bytes_per_s / SLOWER)
        self._bytes = self._seconds = 0.0
