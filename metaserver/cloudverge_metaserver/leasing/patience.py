"""How long others wait for a guest, with whom only a folder was shared. Then the guest's mount is fenced.

An honest mount on a slow network may need minutes to commit a long backlog, so others wait. A manipulated mount could
use this to keep everybody from changing the space. So others wait for a guest for ``PATIENCE_S`` in all, which is their
*patience*. It comes back slowly, so that afterwards the guest can block them for at most a tenth of the time. Commits
do not extend this, because a manipulated mount could always commit a little. An honest mount that is fenced loses
nothing: it keeps its changes, opens its session again, and sends them when it gets a lease.

Once a guest has answered a recall, waiting counts only for units that another mount has asked for specifically. A
request for the whole space, as another guest makes it, does not count. So a guest may hold a file during hours of
uploading.
"""

import time
from typing import Final

from cloudverge_protocol.ids import SpaceId, UserId

PATIENCE_S: Final = 600.0
# A guest who has used up the patience gets leases again once this much of it has come back.
TURN_S: Final = 10.0
# Waiting is forgotten slowly: REST seconds without any waiting give one second of patience back.
REST: Final = 10
SAME_WAIT_S: Final = 2.0  # two calls of ``wait`` within this time belong to one continuous wait
GUESTS_MAX: Final = 10_000

Guest = tuple[SpaceId, UserId, int]  # with the number of the grant


class Patience:
    """For each guest, how long others have waited, and when they did so last."""

    def __init__(self) -> None:
        self._waited: dict[Guest, tuple[float, float]] = {}

    def wait(self, guest: Guest) -> bool:
        """Note that another mount is waiting for this guest. Returns whether others have waited too long in all.

        The waiting request calls this repeatedly, and the times between the calls add up.
        """
        now_s = time.monotonic()
        waited_s, at_s = self._waited.pop(guest, (0.0, now_s))
        is_same = now_s < at_s + SAME_WAIT_S
        waited_s = waited_s + now_s - at_s if is_same else max(0.0, waited_s - (now_s - at_s) / REST)
        while len(self._waited) >= GUESTS_MAX:
            del self._waited[next(iter(self._waited))]  # the guest whose last wait is the oldest
        self._waited[guest] = waited_s, now_s
        return waited_s >= PATIENCE_S

    def is_used_up(self, guest: Guest) -> bool:
        """Whether this guest gets no leases now."""
        waited_s, at_s = self._waited.get(guest, (0.0, 0.0))
        return waited_s - (time.monotonic() - at_s) / REST > PATIENCE_S - TURN_S
