"""Reads the trash page by page, from the newest deletion to the oldest."""

from collections.abc import AsyncIterator
from typing import NamedTuple, Protocol

from msgspec.structs import replace

from cloudverge_client.metadata.virtualfolders import path_of
from cloudverge_protocol.messages import Deleted, Trash, TrashReply


class TrashSource(Protocol):
    """The part of the metaserver's client that is needed here."""

    async def trash(self, request: Trash) -> TrashReply: ...


class Entry(NamedTuple):
    """An entry of the trash, with its path from "/" on."""

    path: str
    deleted: Deleted


class TrashPages(AsyncIterator[list[Entry]]):
    """Iterates over the pages. It is no generator, because trio warns of a generator that a loop leaves early.

    ``reply`` is the last page, and ``seq`` is that of the space's last change before the first page.
    """

    def __init__(self, meta: TrashSource, request: Trash) -> None:
        self._meta = meta
        self._request: Trash | None = request
        self.reply, self.seq = TrashReply(), 0

    async def __anext__(self) -> list[Entry]:
        if self._request is None:
            raise StopAsyncIteration
        reply = self.reply = await self._meta.trash(self._request)
        self._request = replace(self._request, before=reply.next) if reply.next else None
        self.seq, folders = self.seq or reply.seq, dict(reply.folders)
        return [Entry(path_of(folders, each.parent, each.name), each) for each in reply.deleted]
