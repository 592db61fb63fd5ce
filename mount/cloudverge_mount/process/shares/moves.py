"""Keeps a file safe that moves from one space of the process to another.

Between two mounts, mv(1) copies, and deletes its source without an fsync. The deletion could reach the servers while
the copy is only in the page cache of this machine. So an unlink first makes the changes of all other spaces durable.
"""

from collections.abc import Coroutine
from typing import Any

from cloudverge_client.operations.filesystem import FileSystem, Layer
from cloudverge_client.space.openspace import OpenSpace
from cloudverge_protocol.errors import CloudVergeError


class Moves:
    """The spaces that programs can write to now."""

    def __init__(self) -> None:
        self._synced: dict[OpenSpace, tuple[int, int] | None] = {}  # the end of the journal at the last sync

    def join(self, space: OpenSpace) -> FileSystem:
        """Returns the file system of the space for the kernel."""
        self._synced[space] = None
        files = space.vfs.for_kernel()

        async def unlink_later(others: list[OpenSpace], parent: int, name: bytes, thread: int) -> None:
            for other in others:
                await self.secure(other)
            await files.unlink(parent, name, thread)

        def unlink(parent: int, name: bytes, thread: int = 0) -> Coroutine[Any, Any, None]:
            others = [each for each in self._synced if each is not space and self._is_exposed(each)]
            return (
                unlink_later(others, parent, name, thread) if others else files.unlink(parent, name, thread)
            )

        layer = Layer(files)
        layer.unlink = unlink
        return layer

    def leave(self, space: OpenSpace) -> None:
        """No program can write to the space any more."""
        self._synced.pop(space, None)

    def _is_exposed(self, space: OpenSpace) -> bool:
        """Whether a power cut could lose closed files of this space."""
        ledger, content = space.vfs.ledger, space.content
        if space.eviction.reason or not (content.pending_files or len(ledger.outbox) or len(ledger.holding)):
            return False
        return self._synced[space] != _journal_end(space) or bool(content.notes)

    async def secure(self, space: OpenSpace) -> None:
        """Put its closed files on the local disk, or else on the servers. Raises CloudVergeError."""
        if space not in self._synced or not self._is_exposed(space):
            return
        content = space.content
        try:
            for ino in content.dirty_inodes() if content.notes else ():  # the spill may have refused some
                if not content.is_spilled(ino):
                    content.keep(ino)
            end = _journal_end(space)
            await space.vfs.disk.sync()
        except CloudVergeError:
            return await space.sync()
        if space in self._synced:
            self._synced[space] = end


def _journal_end(space: OpenSpace) -> tuple[int, int]:
    """Changes with each operation and each spilled file."""
    ledger = space.vfs.ledger
    return ledger.outbox.pushed, ledger.journal.size_bytes
