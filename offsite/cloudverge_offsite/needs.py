"""The bytes that a dump refers to: all pages that the extents of present, earlier and deleted files use."""

import re
import weakref
from collections.abc import Iterator
from itertools import groupby
from typing import Final, NamedTuple

from cloudverge_metaserver.chunks.durability import ChunkState
from cloudverge_metaserver.database.rows import unpack_extents
from cloudverge_metaserver.upkeep.purgedbytes import RANGES_MAX
from cloudverge_offsite.identities import Identities, Identity
from cloudverge_offsite.tables import NULL, Dump, bytes_in, scratch_database
from cloudverge_protocol.ids import ChunkId, Epoch, SpaceId
from cloudverge_protocol.ranges import Range, merged, whole_pages, without

_SCHEMA: Final = """
    create table chunks (chunk integer primary key, space integer, epoch integer, length integer, copies integer);
    create table used (chunk integer, start integer, end integer);
    create table purged (chunk integer primary key, ranges blob);
"""
_COLUMNS: Final = {
    "meta.chunks": ("chunk", "space", "state", "epoch", "sealed_length", "committed_end", "wanted_replicas"),
    "meta.extents": ("packed",),
    "meta.past_extents": ("packed",),
    "meta.purged_bytes": ("chunk", "ranges"),
}
_RANGE: Final = re.compile(rb"\[(\d+),(\d+)\)")  # in the text of an int8multirange
_PURGED: Final = "select ranges from purged where chunk = ?"
_ALL: Final = """
    select c.chunk, c.space, c.epoch, c.length, c.copies, u.start, u.end
    from used u cross join chunks c on c.chunk = u.chunk order by u.chunk
"""


class Need(NamedTuple):
    """The bytes of one chunk that a backup needs.

    - ``used``: the ranges to which extents refer.
    - ``ranges``: ``used``, widened to whole pages, but without ``purged``. Only ``used`` is required: after an
      incomplete restore, the rest of such a page can be missing on all servers.
    - ``purged``: the ranges that users have purged, and to which no extent refers. A new backup must not have them.
    - ``epoch``, ``length``: the values for the chunk as a sealed one, because a restore seals it. If it is still open
      in the dump, these are its next epoch and its committed length.
    """

    chunk: ChunkId
    space: SpaceId
    epoch: Epoch
    length: int
    copies: int
    ranges: list[Range]
    identity: Identity
    used: list[Range]
    purged: list[Range]


class Needs:
    """The ``Need`` of each chunk that one dump refers to, in the order of their ids. It can be iterated repeatedly."""

    def __init__(self, dump: Dump) -> None:
        self._database = database = scratch_database(_SCHEMA)
        weakref.finalize(self, self._database.close)  # a damaged dump ends this constructor
        self.identities = Identities(dump)
        for table, fields in dump.rows(_COLUMNS):
            if table == "meta.purged_bytes":
                database.execute("insert into purged values (?, ?)", (int(fields[0]), fields[1]))
                continue
            if table != "meta.chunks":
                extents = unpack_extents(bytes_in(fields[0]))
                rows = ((each.chunk, each.chunk_offset, each.chunk_offset + each.length) for each in extents)
                database.executemany("insert into used values (?, ?, ?)", rows)
                continue
            chunk, space, state, epoch, sealed, committed, copies = fields
            # Skip deleted chunks. The remaining extents of a deleted space may still refer to them.
            if int(state) != ChunkState.DELETED:
                length, is_open = (
                    int(committed if sealed == NULL else sealed),
                    int(state) != ChunkState.SEALED,
                )
                row = int(chunk), int(space), int(epoch) + is_open, length, int(copies)
                database.execute("insert into chunks values (?, ?, ?, ?, ?)", row)
        database.execute("create index by_chunk on used (chunk, start, end)")

    def __iter__(self) -> Iterator[Need]:
        for chunk, rows in groupby(self._database.execute(_ALL), lambda row: row[:5]):
            used = merged(row[5:] for row in rows)
            purged = self._purged(chunk[0], used)
            ranges = without(whole_pages(used), purged)
            yield Need._make((*chunk, ranges, self.identities.get(chunk[0]), used, purged))

    def _purged(self, chunk: int, used: list[Range]) -> list[Range]:
        (text,) = self._database.execute(_PURGED, (chunk,)).fetchone() or (b"",)
        purged = without([(int(start), int(end)) for start, end in _RANGE.findall(text)], used)
        # A restore writes each gap into the chunk's table. As in cleaning, too many of them are cut to whole pages.
        return purged if len(purged) <= RANGES_MAX else without(purged, whole_pages(used))

    def close(self) -> None:
        """Delete the temporary databases."""
        self._database.close()
        self.identities.close()
