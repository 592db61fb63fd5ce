"""The part of a quota that the metaserver has promised to this mount. Pure.

The metaserver tells a level of the space's use, but it reserves only the room between that level and the use at that
moment. If the use falls later, the level must fall, too, or each mount would count the freed room as its own.
"""


class Promise:
    """Of bytes or of inodes. ``used`` is always the committed use of the space."""

    def __init__(self) -> None:
        self._level = self._room = self._grown_since_claim = 0

    def level(self, used: int) -> int:
        """The use that the space may reach with all that this mount has accepted; 0: there is no quota."""
        return max(1, min(self._level, used + self._room)) if self._level else 0

    def claimed(self, level: int, used: int) -> None:
        """A renewal claims this level. The mount stays below it until the answer arrives."""
        self._level = min(self._level, max(1, level))
        self._room = min(self._room, level - used)
        self._grown_since_claim = 0

    def told(self, level: int, used: int) -> None:
        """The answer has arrived. It may be older than the commits since the claim."""
        self._level, self._room = level, level - used - self._grown_since_claim

    def committed(self, growth: int) -> None:
        """A commit of this mount has added this much."""
        self._room -= growth
        self._grown_since_claim += max(0, growth)
