"""How commands and logs name a difference between the clocks of two machines. Pure."""

from typing import Final

TOLERATED_S: Final = 5.0


def difference_in_words(ahead_s: float) -> str:
    """The rest of a sentence that begins with "the clock of ..."; "" if the difference does not matter."""
    if abs(ahead_s) <= TOLERATED_S:
        return ""
    direction = "ahead of" if ahead_s > 0 else "behind"
    return f"is {abs(ahead_s):.0f} s {direction} the metaserver's: synchronize both, for example with NTP"
