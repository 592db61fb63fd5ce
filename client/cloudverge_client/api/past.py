"""Earlier versions and deleted files of a space. Paths are text, from the root of the space."""

from collections.abc import Collection, Sequence

from cloudverge_client.space.openspace import OpenSpace
from cloudverge_client.space.pastrequests import PastRequests
from cloudverge_client.space.requests import (
    HistoryRequest,
    PathRequest,
    PurgeRequest,
    RestoreRequest,
    TrashItem,
    VersionItem,
)
from cloudverge_protocol.inodes import Inode

__all__ = ["Past", "TrashItem", "VersionItem"]


class Past:
    """All methods raise CloudVergeError."""

    def __init__(self, space: OpenSpace) -> None:
        self._past = PastRequests(space.vfs, space.meta)

    async def versions(self, path: str) -> list[VersionItem]:
        """The kept versions of a file, the newest first."""
        return (await self._past.history(HistoryRequest(path)))["versions"]

    async def trash(self) -> tuple[list[TrashItem], bool]:
        """The newest deleted item of each name, and whether these are all."""
        found = await self._past.trash(PathRequest())
        return found["deleted"], found["is_complete"]

    async def restore(self, path: str, item: int) -> None:
        """Bring a listed version or deleted item back to its path; with 0, what was lost there last."""
        await self._past.restore(RestoreRequest(path, item=item))

    async def undelete(
        self,
        items: Sequence[tuple[str, int]],
        made: dict[int, Inode] | None = None,
        *,
        without: Collection[int] = (),
    ) -> list[str]:
        """Bring items of the trash back to their paths. Returns the paths that newer files have: those stay.

        ``made`` gets the number of each new inode with the row that it copies, also if this fails halfway.
        ``without``: items that were deleted in these folders earlier, and shall stay in the trash.
        """
        return await self._past.undelete(items, made, without=without)

    async def purge(self, items: Sequence[int], paths: Sequence[str] = ()) -> None:
        """Delete these items of the trash for good. Named snapshots keep them. ``paths``: to tell hard links apart."""
        if items:
            await self._past.purge(PurgeRequest(items=tuple(items), paths=tuple(paths)))
