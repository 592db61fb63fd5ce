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
_RESERVE_SHARE: Final = 8  # on a small disk no more than this part of it


@dataclass(slots=True)
class Capacity:
    """The storage limit of one server. The store updates ``stored_bytes``."""

    cap_bytes: int  # 0: the whole file system
    stored_bytes: int = 0
    reserve_bytes: int = -1  # -1: two chunks, or an eighth of a small disk
    freed_bytes: int = 0  # since the start; writes can hide what was freed in ``stored_bytes``
    unfreed_bytes: int = 0  # since the start: unused pages that a file system without holes has kept

    def freed(self, size_bytes: int) -> None:
        """Unlike ``stored_bytes -= await ...``, this reads the count after the wait, and so loses no other change."""
        self.stored_bytes = max(0, self.stored_bytes - size_bytes)
        self.freed_bytes += max(0, size_bytes)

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

    def over_limit_bytes(self, room: Room, claimed_bytes: int) -> int:
        """The bytes to free here before ``cap_bytes`` allows a new chunk, however much room the disk has."""
        return max(0, claimed_bytes + CHUNK_BYTES - self._below_limit_bytes(room)) if self.cap_bytes else 0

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
        # A larger reserve is for a database on the same disk, and ``cv up`` chooses it anew at each start.
        own_reserve = min(self.reserved_bytes(room), self._default_reserve_bytes(room))
        return self.cap_bytes - self.stored_bytes - own_reserve
