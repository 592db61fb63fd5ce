"""A limit for bytes in memory that tasks can wait for.

``has_room`` answers at once, and ``wait`` suspends until bytes are released. Waiting tasks are woken in order. A
request that is larger than the whole limit succeeds when no other bytes are held, so that it does not wait for ever.
The caller decides how long it waits, because it knows about progress.
"""

import trio


class Budget:
    """Counts held bytes, up to ``limit_bytes`` together."""

    def __init__(self, limit_bytes: int) -> None:
        self.limit_bytes = limit_bytes
        self.held_bytes = 0
        self._parked = trio.lowlevel.ParkingLot()

    @property
    def waiting(self) -> int:
        """The number of waiting tasks."""
        return len(self._parked)

    def has_room(self, count: int) -> bool:
        """Whether ``count`` bytes fit now."""
        return self.held_bytes + count <= self.limit_bytes or self.held_bytes == 0

    def charge(self, count: int) -> None:
        """Add ``count`` to the held bytes. A negative count releases bytes, and wakes a task if the limit allows."""
        self.held_bytes += count
        if count < 0 and self._parked and self.held_bytes < self.limit_bytes:
            self._parked.unpark()

    async def wait(self) -> None:
        """Wait until bytes are released. They may still be too few for this caller."""
        await self._parked.park()

    def wake(self) -> None:
        """Wake one task if the limit is not reached. That task calls this in turn, after it has taken its bytes."""
        if self._parked and self.held_bytes < self.limit_bytes:
            self._parked.unpark()

    def wake_all(self) -> None:
        """Wake all tasks. Each checks again whether its bytes fit."""
        self._parked.unpark_all()
