"""The disk cache's index of *parts*: cached ranges that begin inside a block. Pure.

Parts arise in three ways. A guest may read only its own files' bytes of a block. Evicting a file leaves the bytes of
the other files in its blocks. And short random reads fetch less than a block.
"""

from collections import OrderedDict
from collections.abc import Callable, Sequence
from typing import Final

from cloudverge_client.filedata.download.diskformat import Block

PARTS_MAX: Final = 200_000  # a part can have one byte, so the size of the cache does not limit their number


class BlockParts:
    """Parts by the key of their block. Beyond ``PARTS_MAX``, the oldest are forgotten."""

    def __init__(self) -> None:
        self._parts: OrderedDict[int, list[Block]] = OrderedDict()
        self._count = 0

    def __len__(self) -> int:
        return self._count

    def of(self, key: int) -> Sequence[Block]:
        """The parts of a block."""
        return self._parts.get(key, ())

    def at(self, key: int, low: int) -> Block | None:
        """A part with the byte at ``low`` of the block."""
        return next((part for part in self.of(key) if part.low <= low < part.high), None)

    def add(self, key: int, part: Block) -> None:
        """Add a part, and drop the older parts that it contains."""
        self.drop(key, lambda old: part.low <= old.low and old.high <= part.high)
        self._parts.setdefault(key, []).append(part)
        self._count += 1
        while self._count > PARTS_MAX:
            self._count -= len(self._parts.popitem(last=False)[1])

    def drop(self, key: int, is_gone: Callable[[Block], bool]) -> None:
        """Forget some parts of a block."""
        known = self._parts.get(key)
        if known is not None:
            rest = self._parts[key] = [part for part in known if not is_gone(part)]
            self._count -= len(known) - len(rest)
            if not rest:
                del self._parts[key]
