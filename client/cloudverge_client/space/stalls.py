"""Notices that changes wait and none is sent, whatever the cause. Pure: times are passed in."""

from typing import Final

STALLED_AFTER_S: Final = 60.0


class Stalls:
    """Call ``look`` regularly. ``reason`` is for ``cv status``, and empty while changes are sent."""

    def __init__(self) -> None:
        self.reason = ""
        self._progress = -1
        self._since = 0.0

    def look(self, now: float, progress: int, *, is_waiting: bool) -> None:
        """Update ``reason``.

        ``progress`` is a counter that grows whenever bytes or entries have reached the servers.
        """
        if progress != self._progress or not is_waiting:
            self._progress, self._since = progress, now
        waited_s = now - self._since
        self.reason = ""
        if waited_s >= STALLED_AFTER_S:
            self.reason = (
                f"the servers have confirmed no change for {waited_s:.0f} s: cv sync shows the reason"
            )
