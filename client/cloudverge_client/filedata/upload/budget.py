"""A limit for bytes in memory that tasks can wait for.

``has_room`` answers at once, and ``wait`` suspends until bytes are released. A request that is larger than the
whole limit succeeds when no other bytes are held, so that it does not wait for ever. The caller decides how long it
waits, because it knows about progress.
"""

import trio


class Budget:
    """Counts held bytes, up to ``limit_bytes`` together."""

    def __init__(self, limit_bytes: int) -> None:
        self.limit_bytes = limit_bytes
        self.held_bytes = 0
        self._parked = trio.lowlevel.ParkingLot()

    def has_room(self, count: int, uncounted_bytes: int = 0) -> bool:
        """Whether ``count`` bytes fit now, if ``uncounted_bytes`` of the held bytes do not count."""
        held_bytes = self.held_bytes - uncounted_bytes
        return held_bytes + count <= self.limit_bytes or held_bytes == 0

    def charge(self, count: int) -> None:
        """Add ``count`` to the held bytes. A negative count releases bytes, and wakes all tasks."""
        self.held_bytes += count
        if count < 0 and self._parked:
            self._parked.unpark_all()

    async def wait(self) -> None:
        """Wait until bytes are released. They may still be too few for this caller."""
        await self._parked.park()

    def wake_all(self) -> None:
        """Wake all tasks. Each checks again whether its bytes fit."""
        self._parked.unpark_all()
