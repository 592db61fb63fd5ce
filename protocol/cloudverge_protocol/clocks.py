"""Wrong clocks: how to name a difference between two machines, and when to doubt the date. Pure."""

from typing import Final

TOLERATED_S: Final = 5.0
DOUBTED_FOR_S: Final = 600.0


def difference_in_words(ahead_s: float) -> str:
    """The rest of a sentence that begins with "the clock of ..."; "" if the difference does not matter."""
    if abs(ahead_s) <= TOLERATED_S:
        return ""
    direction = "ahead of" if ahead_s > 0 else "behind"
    return f"is {abs(ahead_s):.0f} s {direction} the metaserver's: synchronize both, for example with NTP"


class SteadyDate:
    """For work that goes by the dates of files. After a start or a leap, it waits for a correction of the date."""

    def __init__(self) -> None:
        self._ahead_s: float | None = None  # of the monotonic clock
        self._since_s = 0.0

    def holds(self, date_s: float, monotonic_s: float) -> bool:
        """Whether the date has not leapt for ``DOUBTED_FOR_S``. Call it regularly."""
        before_s, self._ahead_s = self._ahead_s, date_s - monotonic_s
        if before_s is None or abs(self._ahead_s - before_s) > TOLERATED_S:
            self._since_s = monotonic_s
        return monotonic_s >= self._since_s + DOUBTED_FOR_S
