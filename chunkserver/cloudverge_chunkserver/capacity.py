"""Calculates the free space of this server. Pure: the numbers of the file system are passed in.

The maximum size of an OPEN chunk counts as used from its creation, so that accepted data can always be stored.
``reserve_bytes`` stays free for cleaning and for the sidecar files.
"""

from dataclasses import dataclass
from typing import Final

from cloudverge_chunkserver.disk import Room
from cloudverge_protocol.errors import Code, NoRoom
from cloudverge_protocol.ids import CHUNK_BYTES

_RESERVE_CHUNKS: Final = 2
_RESERVE_SHARE: Final = 8  # on a small disk, the reserve is at most an eighth of it


@dataclass(slots=True)
class Capacity:
    """The storage limit of one server. The store updates ``stored_bytes``."""

    cap_bytes: int  # 0: the whole file system
    stored_bytes: int = 0
    reserve_bytes: int = -1  # -1: two chunks, or an eighth of a small disk

    def freed(self, size_bytes: int) -> None:
        """Count these bytes as freed.

        Use this instead of ``stored_bytes -= await ...``, which reads the count before the wait, and so would lose the
        changes that other tasks make meanwhile.
        """
        self.stored_bytes = max(0, self.stored_bytes - size_bytes)

    def total_bytes(self, room: Room) -> int:
        """The reported size."""
        return min(self.cap_bytes or room.total_bytes, room.total_bytes)

    def reserved_bytes(self, room: Room) -> int:
        """The bytes of the disk that appends may not use."""
        return self.reserve_bytes if self.reserve_bytes >= 0 else self._default_reserve_bytes(room)

    def free_bytes(self, room: Room, claimed_bytes: int) -> int:
        """The free bytes for new chunks, if OPEN chunks may still grow by ``claimed_bytes``."""
        free = room.free_bytes - self.reserved_bytes(room)
        if self.cap_bytes:
            free = min(free, self._below_limit_bytes(room))
        return max(0, free - claimed_bytes)

    def check(self, room: Room, claimed_bytes: int, wanted_bytes: int) -> None:
        """Refuse a chunk that could not be stored."""
        free = self.free_bytes(room, claimed_bytes)
        if wanted_bytes > free:
            raise NoRoom(
                Code.NO_SPACE,
                f"this chunkserver has {free} bytes left, and {wanted_bytes} are needed: use another server",
            )

    def _default_reserve_bytes(self, room: Room) -> int:
        return min(_RESERVE_CHUNKS * CHUNK_BYTES, self.total_bytes(room) // _RESERVE_SHARE)

    def _below_limit_bytes(self, room: Room) -> int:
        # Only the default reserve counts against ``cap_bytes``. A larger one is meant for a database on the same disk,
        # and ``cv up`` chooses it anew at each start.
        own_reserve = min(self.reserved_bytes(room), self._default_reserve_bytes(room))
        return self.cap_bytes - self.stored_bytes - own_reserve
