"""The reservation (*promise*): the part of a quota that the metaserver has set aside for this mount. Pure.

The metaserver states it as a *level* up to which the mount may raise the space's use. But it reserves only the
difference between that level and the use at that moment. If the use falls later, the level must fall, too, or each
mount would count the freed space as its own.

Example: the space uses 60 MB, and Ann's laptop is told the level 70 MB. Bob deletes 20 MB. The laptop may still add
only 10 MB, so its level is now 50 MB.
"""


class Promise:
    """The reservation of bytes, or of inodes. The argument ``used`` is always the committed use of the space."""

    def __init__(self) -> None:
        self._level = self._room = self._grown_since_claim = 0

    def level(self, used: int) -> int:
        """The use that the space may reach, including this mount's uncommitted changes. 0 if there is no quota."""
        return max(1, min(self._level, used + self._room)) if self._level else 0

    def claimed(self, level: int, used: int) -> None:
        """Note that a renewal of the session asks for this level. The mount stays below it until the answer arrives."""
        self._level = min(self._level, max(1, level))
        self._room = min(self._room, level - used)
        self._grown_since_claim = 0

    def told(self, level: int, used: int) -> None:
        """Take the level from the metaserver's answer to a renewal.

        What this mount has committed since ``claimed`` is subtracted from the reservation, because the answer's
        ``used`` may not include it.
        """
        self._level, self._room = level, level - used - self._grown_since_claim

    def committed(self, growth: int) -> None:
        """Note that a commit of this mount has added ``growth`` to the use."""
        self._room -= growth
        self._grown_since_claim += max(0, growth)
