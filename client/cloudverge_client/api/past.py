"""Earlier versions and deleted files of a space. Paths are text, from the root of the space."""

from collections.abc import Sequence
from typing import Any

from cloudverge_client.space.openspace import OpenSpace
from cloudverge_client.space.pastrequests import PastRequests
from cloudverge_protocol.inodes import Inode

Item = dict[str, Any]  # with the keys of ``cv history --json`` or ``cv trash --json``; ``item`` is its number


class Past:
    """All methods raise CloudVergeError."""

    def __init__(self, space: OpenSpace) -> None:
        self._past = PastRequests(space.vfs, space.meta)
        self._requests = self._past.handlers

    async def versions(self, path: str) -> list[Item]:
        """The kept versions of a file, the newest first."""
        versions: list[Item] = (await self._requests["history"]({"path": path}))["versions"]
        return versions

    async def trash(self) -> tuple[list[Item], bool]:
        """The newest deleted item of each name, and whether these are all."""
        found = await self._requests["trash"]({"path": "/"})
        return found["deleted"], found["is_complete"]

    async def restore(self, path: str, item: int) -> None:
        """Bring a listed version or deleted item back to its path; with 0, what was lost there last."""
        await self._requests["restore"]({"path": path, "item": item})

    async def undelete(
        self, items: Sequence[tuple[str, int]], made: dict[int, Inode] | None = None
    ) -> list[str]:
        """Bring items of the trash back to their paths. Returns the paths that newer files have: those stay.

        ``made`` gets the number of each new inode with the row that it copies, also if this fails halfway.
        """
        return await self._past.undelete(items, made)

    async def purge(self, items: Sequence[int]) -> None:
        """Delete these items of the trash for good. Named snapshots keep them."""
        if items:
            await self._requests["purge"]({"path": "/", "items": list(items)})
