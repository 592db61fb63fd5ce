"""How long others wait for a guest, with whom only a folder was shared. Then the guest's mount is fenced.

An honest mount on a slow line may need minutes to commit a long backlog, so others wait. A manipulated one could use
this to keep everybody from changing the space. So others wait for ``PATIENCE_S`` in all, and then for at most a tenth
of the time. Commits do not extend this, because a manipulated mount could always commit a little. An honest mount that
is fenced loses nothing: it keeps its changes, opens its session again, and sends them when it gets a lease.

Only units that others want by name count. A file that takes hours to upload can be kept from another guest who asks
for the whole space.
"""

import time
from typing import Final

from cloudverge_protocol.ids import SpaceId, UserId

PATIENCE_S: Final = 600.0
TURN_S: Final = 10.0  # afterwards, a guest gets leases again when others can wait for this time
REST: Final = 10  # it takes this many times as long to forget how long others have waited
SAME_WAIT_S: Final = 2.0  # between two looks
GUESTS_MAX: Final = 10_000

Guest = tuple[SpaceId, UserId, int]  # with the number of the grant


class Patience:
    """For each guest, how long others have waited, and when they did so last."""

    def __init__(self) -> None:
        self._waited: dict[Guest, tuple[float, float]] = {}

    def wait(self, guest: Guest) -> bool:
        """Others wait for this guest now, and look again soon. Returns whether they have waited too long."""
        now_s = time.monotonic()
        waited_s, at_s = self._waited.pop(guest, (0.0, now_s))
        is_same = now_s < at_s + SAME_WAIT_S
        waited_s = waited_s + now_s - at_s if is_same else max(0.0, waited_s - (now_s - at_s) / REST)
        while len(self._waited) >= GUESTS_MAX:
            del self._waited[next(iter(self._waited))]  # others have waited for it longest ago
        self._waited[guest] = waited_s, now_s
        return waited_s >= PATIENCE_S

    def is_used_up(self, guest: Guest) -> bool:
        """Whether this guest gets no leases now."""
        waited_s, at_s = self._waited.get(guest, (0.0, 0.0))
        return waited_s - (time.monotonic() - at_s) / REST > PATIENCE_S - TURN_S
