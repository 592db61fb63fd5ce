"""Estimates how fast a lane sends, which decides the size of its parcels and how often it asks for receipts. Pure."""

from typing import Final

FIRST_BYTES_PER_S: Final = 256e3  # a higher guess would fill a slow line for longer than callers wait
SLOWEST_PARCEL_BYTES: Final = 64 * 1024
SLOWER: Final = 64  # the factor by which a timeout lowers the estimate; successful appends raise it soon
KEPT_SHARE: Final = 0.7  # of the earlier measurements, with each new one


class LaneSpeed:
    """It averages bytes and seconds, not rates, because two replies that arrive together give a huge rate."""

    def __init__(self) -> None:
        self.bytes_per_s = FIRST_BYTES_PER_S
        self.is_known = False
        self._bytes = self._seconds = 0.0
        self._answered_at = 0.0

    def answered(self, length: int, sent_at: float, now: float) -> None:
        """An append has got its reply."""
        taken_s = max(1e-4, now - max(sent_at, self._answered_at))
        self._answered_at = now
        if length >= SLOWEST_PARCEL_BYTES:
            self._bytes = self._bytes * KEPT_SHARE + length
            self._seconds = self._seconds * KEPT_SHARE + taken_s
            self.bytes_per_s, self.is_known = min(1e9, self._bytes / self._seconds), True

    def timed_out(self) -> None:
        """An append was stuck."""
        self.bytes_per_s = max(SLOWEST_PARCEL_BYTES, self.bytes_per_s / SLOWER)
        self._bytes = self._seconds = 0.0
