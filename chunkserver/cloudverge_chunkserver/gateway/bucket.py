"""The objects of one cluster in a bucket: ``chunks/HEX`` for each chunk, ``owner`` and ``mark``.

``owner`` contains the history of the database that may change the objects. A restored copy of the cluster has another
history, so it only reads, until ``cv bucket adopt``. From then on, the first cluster only reads.

``owner`` also shows that this is the right place. Without it, a missing object proves nothing: the store may have
started without its disks.

An older copy of all files of the cluster has the same history. The metaserver recognizes that case by ``mark``.
"""

import hmac
import re
from collections.abc import AsyncIterator
from typing import Final

from cloudverge_chunkserver.blockchecks import Span
from cloudverge_chunkserver.digesting import Digesting
from cloudverge_chunkserver.gateway import cipher
from cloudverge_chunkserver.gateway.objectformat import (
    TABLE_BYTES_MAX,
    Blocks,
    StoredChunk,
    TooShort,
    associated_data,
)
from cloudverge_chunkserver.gateway.s3 import PAGE, Store
from cloudverge_protocol.bucketfile import BucketFile
from cloudverge_protocol.errors import Code, Denied, Unavailable
from cloudverge_protocol.ids import ChunkId
from cloudverge_protocol.messages import Digest
from cloudverge_protocol.sidecar import Range

OWNER: Final = "owner"
MARK: Final = "mark"
CHUNKS: Final = "chunks"
PIECE_BYTES: Final = 4 * 1024 * 1024  # of one request, when a whole object is read
_NAME: Final = re.compile("[0-7][0-9a-f]{15}")


def proof_of(access: BucketFile) -> str:
    """Shows the metaserver that a gateway has the key, and does not reveal the key."""
    return hmac.new(access.key, associated_data(access, "gateway"), "sha256").hexdigest()


def path_of(chunk: int) -> str:
    """Names have one length, so a listing is in the order of the chunks."""
    return f"{CHUNKS}/{chunk:016x}"


class Bucket:
    """All methods raise Unavailable if the store does not answer."""

    def __init__(self, access: BucketFile, store: Store) -> None:
        self.access, self.store = access, store

    async def find_owner(self) -> str | None:
        """The history in ``owner``; None: there is no such object; "": our key does not open it."""
        return await self._text(OWNER)

    async def _text(self, name: str) -> str | None:
        got = await self.store.get(name, 0, cipher.SEGMENT_BYTES)
        if got is None:
            return None
        size = cipher.plain_size(len(got.data))
        stream = cipher.stream_of(self.access.key, associated_data(self.access, name), got.data, size)
        text, forged = stream.decrypt(got.data, 0, 0, size) if stream else (b"", [])
        return "" if forged else text.decode()

    async def _put_text(self, name: str, text: str) -> None:
        stored = cipher.encrypt(self.access.key, associated_data(self.access, name), text.encode())
        await self.store.put(name, memoryview(stored))

    async def mark(self) -> str:
        """What the owner has noted before its last changes; "": nothing that our key opens."""
        return await self._text(MARK) or ""

    async def set_mark(self, mark: str) -> None:
        """Only the owner may call this."""
        await self._put_text(MARK, mark)

    async def owner(self) -> str:
        """The history of the database that may change the objects."""
        if owner := await self.find_owner():
            return owner
        name = self.access.name
        raise Unavailable(
            Code.UNAVAILABLE,
            f"the bucket {name} lacks the object {OWNER} of this cluster, or it is damaged: check that the store has "
            f"all its data. If it is the right one, run cv bucket adopt {name}",
        )

    async def set_owner(self, history: str) -> None:
        """From now on, only the database with this history may change the objects."""
        await self._put_text(OWNER, history)

    async def check_owner(self, history: str) -> None:
        """Raise Denied unless the database with this history may change the objects."""
        if await self.owner() != history:
            name = self.access.name
            raise Denied(
                Code.READ_ONLY,
                f"the bucket {name} belongs to another copy of this cluster: see cv bucket adopt --help",
            )

    async def head(self, chunk: ChunkId) -> StoredChunk | None:
        """The present version of an object; None if there is none. Raises SidecarDamaged."""
        # Only a table with thousands of unused ranges needs the second request.
        for size in (cipher.SEGMENT_BYTES, TABLE_BYTES_MAX + cipher.SEGMENT_BYTES):
            got = await self.store.get(path_of(chunk), 0, size)
            if got is None:
                await self.owner()
                return None
            try:
                return StoredChunk(self.access, chunk, got.data, got.size_bytes)
            except TooShort:
                continue
        raise Unavailable(Code.UNAVAILABLE, f"the bucket {self.access.name} sent less than it was asked for")

    async def read(self, stored: StoredChunk, spans: list[Span]) -> list[Blocks]:
        """Adjacent spans, with one request. If the object was replaced or deleted, their blocks are bad."""
        wanted = stored.stored_range(Span(spans[0].start, sum(span.size for span in spans)))
        got = await self.store.get(path_of(stored.table.header.chunk), *wanted) if wanted else None
        data = got.data if got else memoryview(b"")
        return [stored.blocks(span, data, wanted[0] if wanted else 0) for span in spans]

    async def read_all(self, stored: StoredChunk, start: int, end: int) -> AsyncIterator[tuple[Span, Blocks]]:
        """A range that begins with a block, piece by piece."""
        for at in range(start, end, PIECE_BYTES):
            span = Span(at, min(PIECE_BYTES, end - at))
            yield span, (await self.read(stored, [span]))[0]

    async def digest(self, stored: StoredChunk, length: int, unused: tuple[Range, ...]) -> Digest:
        """See ``Digesting``."""
        digesting = Digesting(stored.table.header.space, stored.view, length, unused)
        for span in digesting.spans:
            digesting.add(span, (await self.read(stored, [span]))[0].data)
        return digesting.finish()

    async def listing(self, after: ChunkId) -> list[tuple[ChunkId, int]]:
        """The next chunks and the sizes of their objects; none at the end. Other objects are not ours."""
        await self.owner()
        name = f"{after:016x}"
        while True:
            page = await self.store.list(CHUNKS, name)
            names = [name, *(each for each, _ in page)]
            if names != sorted(set(names)):
                raise Unavailable(
                    Code.UNAVAILABLE, f"the bucket {self.access.name} does not list its objects in order"
                )
            found = [(ChunkId(int(each, 16)), size) for each, size in page if _NAME.fullmatch(each)]
            if found or len(page) < PAGE:
                return found
            name = names[-1]
