"""What a dump knows about the contents of its chunks, so that no copy is trusted for its chunk id alone (I20).

Two copies with one id can have different bytes. Earlier releases gave an id out again after a rollback of the database.
And if a virtual machine is reset to a snapshot that includes its memory, a mount in it continues its open chunk with
other bytes. So a chunk is identified by its *birth* (the time of its allocation) and its *fingerprint*.
"""

import threading
import weakref
from collections.abc import Callable
from datetime import UTC, datetime, timedelta
from typing import Final, NamedTuple

from cloudverge_offsite.formats import Piece
from cloudverge_offsite.tables import NULL, Dump, bytes_in, scratch_database
from cloudverge_protocol import digests
from cloudverge_protocol.ids import SpaceId
from cloudverge_protocol.messages import Digest

_SEALED_AT: Final = "sealed at "
_SCHEMA: Final = """
    create table chunks (chunk integer primary key, space integer, length integer, born integer, sealed integer);
    create table digests (chunk integer primary key, fingerprint text, packed blob);
"""
_COLUMNS: Final = {
    "meta.chunks": ("chunk", "space", "sealed_length", "committed_end", "created_at", "sealed_at"),
    "meta.digests": ("chunk", "fingerprint", "packed"),
}
_ONE: Final = """
    select space, length, born, sealed, fingerprint, packed from chunks left join digests using (chunk) where chunk = ?
"""


class Identity(NamedTuple):
    """What distinguishes a chunk from others with the same id.

    ``born_us``: when the chunk was allocated; 0 if that is not known. ``fingerprint``: the fingerprint of its digest.
    For a sealed chunk without a digest, the time of sealing takes its place; for an open chunk, it is "". ``digest``:
    the digest from the dump, or one without checksums if the dump has none for this chunk.
    """

    born_us: int
    fingerprint: str
    digest: Digest

    def vouches_for(self, piece: Piece) -> bool:
        """Whether a piece is known to have bytes of this chunk."""
        return bool(self.fingerprint) and (piece.born_us, piece.fingerprint) == (
            self.born_us,
            self.fingerprint,
        )

    def admits(self, piece: Piece) -> bool:
        """False if a piece is known to be of another chunk, or of other contents of this one."""
        if piece.born_us and self.born_us and piece.born_us != self.born_us:
            return False
        both = {piece.fingerprint, self.fingerprint}
        return len(both) == 1 or any(not each or each.startswith(_SEALED_AT) for each in both)


def has_no_digest(piece: Piece) -> bool:
    """Whether the piece was read from a sealed chunk without a digest, whose copies were not known to agree."""
    return piece.fingerprint.startswith(_SEALED_AT)


# Looks up the identity of a chunk id, or None if the dump lacks that chunk. Any thread may call it.
Identify = Callable[[int], Identity | None]


class Identities:
    """The identities of all chunks in one dump. ``get`` is an ``Identify``."""

    def __init__(self, dump: Dump) -> None:
        self._database, self._lock = scratch_database(_SCHEMA), threading.Lock()
        weakref.finalize(self, self._database.close)  # a damaged dump ends this constructor
        for table, fields in dump.rows(_COLUMNS):
            if table == "meta.digests":
                digest = int(fields[0]), fields[1].decode(), bytes_in(fields[2])
                self._database.execute("insert into digests values (?, ?, ?)", digest)
                continue
            chunk, space, sealed, committed, created_at, sealed_at = fields
            length = int(committed if sealed == NULL else sealed)
            row = int(chunk), int(space), length, _microseconds(created_at), _microseconds(sealed_at)
            self._database.execute("insert into chunks values (?, ?, ?, ?, ?)", row)

    def get(self, chunk: int) -> Identity | None:
        """The identity of one chunk."""
        with self._lock:
            row = self._database.execute(_ONE, (chunk,)).fetchone()
        if row is None:
            return None
        space, length, born_us, sealed_us, fingerprint, packed = row
        if packed is not None:
            return Identity(born_us, fingerprint, digests.unpack(packed))
        return Identity(
            born_us, f"{_SEALED_AT}{sealed_us}" if sealed_us else "", Digest(SpaceId(space), length, ())
        )

    def close(self) -> None:
        """Delete the temporary database."""
        self._database.close()


def _microseconds(field: bytes) -> int:
    if field == NULL:
        return 0
    return (datetime.fromisoformat(field.decode()) - datetime.fromtimestamp(0, UTC)) // timedelta(
        microseconds=1
    )
