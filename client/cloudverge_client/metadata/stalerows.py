"""Remembers which of the mount's rows are outdated, when these are too many for Python sets (invariant I8).

Their keys are stored compressed, and are read in parts.
"""

import zlib
from collections.abc import Iterator
from itertools import batched
from typing import Final

from cloudverge_client.metadata.database import Replica
from cloudverge_protocol.codec import decode, encode
from cloudverge_protocol.touched import Touched

# The inodes or names in one part. The code that is told of outdated rows may ignore larger parts.
PART_ROWS: Final = 10_000
PACKED_BYTES_MAX: Final = 16 << 20  # enough for about a million changes


class StaleRows:
    """A large set of outdated rows.

    ``is_all`` says that every stored row may be outdated. It is also set when the added rows exceed
    ``PACKED_BYTES_MAX``.
    """

    def __init__(self, *, is_all: bool = False) -> None:
        self.is_all = is_all
        self._packed: list[bytes] = []
        self._packed_bytes = 0

    def add(self, part: Touched) -> None:
        """Add outdated rows. The inodes must include the folders of the names."""
        if self.is_all:
            return
        self._packed.append(zlib.compress(encode((sorted(part.inodes), sorted(part.names))), 1))
        self._packed_bytes += len(self._packed[-1])
        if self._packed_bytes > PACKED_BYTES_MAX:
            self.is_all, self._packed = True, []

    def parts(self, replica: Replica) -> Iterator[Touched]:
        """The rows, in parts that ``Replica.forget`` takes."""
        if self.is_all:
            yield from map(Touched._make, replica.rows_in_parts(PART_ROWS))
        for packed in self._packed:
            inodes, names = decode(tuple[list[int], list[tuple[int, bytes]]], zlib.decompress(packed))
            for some in batched(names, PART_ROWS):
                yield Touched({parent for parent, _ in some}, set(some))
            for part in batched(inodes, PART_ROWS):
                yield Touched(set(part), set())
