"""Reads sealed chunks from the files of chunkservers on this machine, without a request to them.

The permissions of the files decide who may do this: root, and the owner of the cluster. The metaserver still names the
replicas. Every block is checked against the *table* of checksums in the chunk's *sidecar*, the file beside its data. In
any doubt the answer is None, and the caller asks a chunkserver. No file stays open, so a deleted chunk frees its space
at once.
"""

import math
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import Final

import structlog
import trio
from cachetools import LRUCache

from cloudverge_client.filedata.download.filereads import FileReads
from cloudverge_client.filedata.download.memorycache import Run
from cloudverge_client.servers.sessioninfo import Rights
from cloudverge_host.serverfolder import chunk_file, opened_in
from cloudverge_protocol.checksum import pieces_match
from cloudverge_protocol.ids import BLOCK_BYTES, ChunkId, ServerId
from cloudverge_protocol.messages import Place
from cloudverge_protocol.sidecar import SidecarDamaged, Table, blocks_in, parse_table

log = structlog.get_logger(__name__)

TABLE_BYTES_MAX: Final = 16 * 1024  # a table has 4 KiB, and 8 bytes for each range that was cleaned
TABLES_MAX: Final = 256
# The folders are looked up again after this time, because the operator can add a disk or a bucket.
FOLDERS_VALID_S: Final = 5.0

DataFolders = Callable[[], Mapping[ServerId, Path]]


class LocalRun(Run):
    """Bytes that were read from the file of a chunk."""

    __slots__ = ()


class LocalChunks:
    """Reads the chunk files. ``find_folders`` gives the chunkservers' data folders if they are on the cache's disk."""

    def __init__(self, find_folders: DataFolders, rights: Rights) -> None:
        self._find_folders, self._rights = find_folders, rights
        self._folders: Mapping[ServerId, Path] = {}
        self._found_at = -math.inf
        self._tables: LRUCache[tuple[Path, ChunkId], Table] = LRUCache(TABLES_MAX)
        self._reads = FileReads()
        self.is_wanted = True  # false if the user has set a size for the disk cache, and so wants it used

    def is_in_use(self) -> bool:
        """Whether this mount reads chunk files directly now.

        It does not while the servers are away, because it cannot check then that the files still belong to its cluster.
        """
        if not self.is_wanted or self._rights.confined or self._rights.contact.is_away:
            return False
        if (now := trio.current_time()) > self._found_at + FOLDERS_VALID_S:
            self._folders = self._find_folders()
            # If no folder was found, never look again: the folders may be on another disk, where a look could block the
            # event loop.
            self._found_at = now if self._folders else math.inf
        return bool(self._folders)

    async def read(
        self, places: Sequence[Place], chunk: ChunkId, start: int, end: int, need: int
    ) -> LocalRun | None:
        """The verified bytes [start, end) of ``chunk``, as far as it exists but at least up to ``need``."""
        folder = next((self._folders[each.server] for each in places if each.server in self._folders), None)
        if folder is None:
            return None
        try:
            table = self._tables.get((folder, chunk)) or await self._table(folder, chunk)
            self._tables[folder, chunk] = table
            end = min(end, table.length)
            return None if end < need or end <= start else await self._verified(folder, table, start, end)
        except (OSError, SidecarDamaged) as error:  # most often, the chunk is still open
            # Read the table again next time, because cleaning and repair replace it.
            self._tables.pop((folder, chunk), None)
            log.debug("a chunk is not read from its file", chunk=chunk, reason=str(error))
            return None

    async def _table(self, folder: Path, chunk: ChunkId) -> Table:
        with opened_in(folder, chunk_file(folder, chunk, "crc")) as (fd, size):
            table = parse_table(await self._reads.read(fd, 0, min(size, TABLE_BYTES_MAX)))
        if (table.header.chunk, table.header.space) != (chunk, self._rights.space):
            raise SidecarDamaged("the sidecar belongs to another chunk or space")
        return table

    async def _verified(self, folder: Path, table: Table, start: int, end: int) -> LocalRun | None:
        low, high = start - start % BLOCK_BYTES, min(table.length, end + -end % BLOCK_BYTES)
        cleaned = zip(table.unused[::2], table.unused[1::2], strict=True)
        if table.unused and any(first < high and low < last for first, last in cleaned):
            # Cleaned bytes read as zeroes; ask the chunkserver, whose reply says which bytes these are.
            return None
        chunk = table.header.chunk
        with opened_in(folder, chunk_file(folder, chunk, "data")) as (fd, _):
            blocks = await self._reads.read(fd, low, high - low)
        crcs = table.crcs[low // BLOCK_BYTES : blocks_in(high)].tolist()
        if len(blocks) != high - low or not pieces_match(blocks, low, crcs):
            raise SidecarDamaged(f"the bytes from {low} on do not match their sidecar")
        wanted = blocks[start - low : end - low]
        # A view keeps its whole buffer alive, but the memory cache counts only the view.
        return LocalRun(chunk, start, wanted if len(wanted) == len(blocks) else memoryview(bytes(wanted)))
