"""Calculates when the session lease ends, and when the mount must renew it. Pure: time is passed in.

A lease counts from before its request was sent, so that it never ends later here than on the server. The clock is
CLOCK_BOOTTIME, which also runs while the machine sleeps. So a laptop that wakes up knows that its lease has expired.
"""

import time
from typing import Final, NamedTuple

from cloudverge_client.waiting import RetryPolicy

RENEWALS_A_LEASE: Final = 3
RETRIES_A_LEASE: Final = 10
RETRY_MAX_S: Final = 1.0


def boottime() -> float:
    """Seconds of CLOCK_BOOTTIME."""
    return time.clock_gettime(time.CLOCK_BOOTTIME)


class Lease(NamedTuple):
    """A lease of ``lease_s`` seconds, requested at ``asked_at``."""

    asked_at: float
    lease_s: float

    @property
    def until(self) -> float:
        """The end of the lease."""
        return self.asked_at + self.lease_s

    @property
    def retry(self) -> RetryPolicy:
        """The pauses between failed renewals. They are short enough that several tries fit even into a short lease."""
        return RetryPolicy(min(RETRY_MAX_S, self.lease_s / RETRIES_A_LEASE))

    def is_valid(self, now: float) -> bool:
        """Whether the lease is valid at ``now``."""
        return now < self.until

    def renewal_in(self, now: float) -> float:
        """Seconds from ``now`` to the next renewal."""
        return max(0.0, self.asked_at + self.lease_s / RENEWALS_A_LEASE - now)
