"""The records in a target, and their names. Pure. docs/backup-format.md is their specification.

- An *object* is an encrypted file in ``data/``. Several backups can share it.
- A *piece* is an object with bytes of one chunk.
- The *index* of a backup lists its pieces, and is itself stored in objects.
- The *head* of a backup is a file in ``backups/``. It names the objects with the index and the metadata backup.
- The *writer* is the cluster that may change the target. The file ``writer`` names it.
"""

import gzip
import math
import re
import time
import zlib
from collections.abc import Iterable, Iterator
from hashlib import sha256
from typing import Final

import msgspec
from msgspec.structs import replace

from cloudverge_protocol.ranges import Range, Ranges, common, merged, size_of, without

PARTIAL_MAX: Final = 50_000  # about 1 MB in a head
FORMAT: Final = 1
OBJECT_BYTES: Final = 8 * 1024 * 1024  # of one object before encryption; a few are in memory at a time
STORED_BYTES_MAX: Final = 65 * 1024 * 1024  # readers accept objects of 64 MiB
WRITER: Final = "writer"
NOTE: Final = "README.txt"
HEADS: Final = "backups"
DATA: Final = "data"
NOTE_TEXT: Final = b"""This is an encrypted backup of a CloudVerge cluster. Do not change the files in it.

With the recovery key, and CloudVerge installed:

    cv restore-backup THIS_FOLDER         makes the whole cluster anew
    cv export THIS_FOLDER --to FOLDER     writes plain files

All other files here are age files (https://age-encryption.org), and the recovery key is their identity.
docs/backup-format.md in the source of CloudVerge describes their contents.
"""
HEAD_NAME: Final = re.compile(r"\d{4}-\d\d-\d\dT\d{6}Z")
OBJECT_NAME: Final = re.compile(r"[0-9a-f]{64}")
_HEADER: Final = re.compile(rb".*?\n--- [A-Za-z0-9+/]{43}\n", re.DOTALL)
_HEADER_BYTES_MAX: Final = 4096


class Stored(msgspec.Struct, frozen=True):
    """An object: its name, and its size in the target."""

    name: str
    size: int


class Piece(Stored, frozen=True, omit_defaults=True):
    """An object with these ranges of a chunk, one after the other.

    A chunk id can have been used twice. So ``born_us`` (when the chunk was allocated) and ``fingerprint`` identify the
    chunk whose bytes the object was last known to have (see ``identities``).
    """

    chunk: int
    ranges: tuple[Range, ...]
    born_us: int = 0
    fingerprint: str = ""


class Head(msgspec.Struct, frozen=True, omit_defaults=True):
    """The description of one backup.

    - ``lacking_bytes``: the size of the contents that could not be read when it was made.
    - ``number`` rises with each backup in a target. It is 0 in the backups of earlier releases.
    - ``clock_s``, ``counted_s``: the cluster clock at this backup, and the backup's time corrected for leaps of the
      date. With these, ``keeping`` avoids deleting old backups because of a wrong date.
    - ``wrong_backups``: for each older backup, by name, its *wrong* objects: those that it lists for a chunk although
      they have the bytes of another chunk with the same id. Earlier releases did that after a rollback.
    - ``wrong_objects``: this backup's own wrong objects. It is never stored, but filled in from later heads.
    - ``disputed_backups``, ``disputed_objects``: like the two fields above, for objects that differ from another copy
      when nothing tells which is right. See ``wrongbackups``.
    - ``follows``: the backups without a number that existed before this one. With None, all backups without a number
      count as older.
    - ``partial_files``: the space and inode of up to ``PARTIAL_MAX`` files that a device had uploaded only in part.
    """

    format: int
    name: str
    cluster: str
    taken_at_s: float
    software: str
    metadata: tuple[Stored, ...]
    index: tuple[Stored, ...]
    content_bytes: int
    sent_bytes: int
    lacking_bytes: int
    proof: str = ""
    number: int = 0
    clock_s: float = 0.0
    counted_s: float = 0.0
    wrong_backups: dict[str, tuple[str, ...]] = {}
    wrong_objects: tuple[str, ...] = ()
    disputed_backups: dict[str, tuple[str, ...]] = {}
    disputed_objects: tuple[str, ...] = ()
    follows: tuple[str, ...] | None = None
    partial_files: tuple[tuple[int, int], ...] = ()

    @property
    def is_complete(self) -> bool:
        """Whether the backup has all contents, and none of them is wrong or disputed."""
        return not (self.lacking_bytes or self.wrong_objects or self.disputed_objects)

    @property
    def is_partial_list_cut(self) -> bool:
        """Whether ``partial_files`` has reached its limit, so that further files may be incomplete."""
        return len(self.partial_files) >= PARTIAL_MAX


class Writer(msgspec.Struct, frozen=True):
    """The cluster that may change a target. A restored copy of that cluster has another database history.

    ``mark``: a database mark. It exposes a plain copy of the cluster's folder, or a rollback: these have the same
    ``history``, but their database lacks the mark.
    """

    cluster: str
    history: str
    proof: str = ""
    mark: str = ""

    def is_same(self, other: Writer) -> bool:
        """Whether both name the same cluster and the same database history."""
        return (self.cluster, self.history) == (other.cluster, other.history)


def in_order(heads: Iterable[Head]) -> list[Head]:
    """Sort heads in the order of their creation, even if their dates are wrong.

    Each head also gets the wrong and disputed objects that the stored heads report for it.
    """
    ordered = list(heads)
    numbered = [head for head in ordered if head.number]

    def place(head: Head) -> tuple[float, bool, str]:
        # A head without a number can be newer than numbered ones, if the operator went back to an earlier release. It
        # is placed before the first numbered head that ``follows`` it.
        later = (each.number for each in numbered if each.follows is None or head.name in each.follows)
        return head.number or min(later, default=math.inf), bool(head.number), head.name

    ordered.sort(key=place)
    wrong = {name: objects for head in ordered for name, objects in head.wrong_backups.items()}
    disputed = {name: objects for head in ordered for name, objects in head.disputed_backups.items()}
    return [
        replace(
            head,
            wrong_objects=wrong.get(head.name, head.wrong_objects),
            disputed_objects=disputed.get(head.name, head.disputed_objects),
        )
        for head in ordered
    ]


def head_name(at_s: float) -> str:
    """The name of a backup of this time."""
    return time.strftime("%Y-%m-%dT%H%M%SZ", time.gmtime(at_s))


def name_of(encrypted: bytes) -> str:
    """The name of a file that was encrypted with the tool age: the hash of its header, or "" without a valid header.

    The header contains the key that authenticates the rest, so its hash identifies the whole file.
    """
    header = _HEADER.match(encrypted[:_HEADER_BYTES_MAX])
    return sha256(header[0]).hexdigest() if header else ""


def path_of(name: str) -> str:
    """Where an object is in the target."""
    return f"{DATA}/{name[:2]}/{name}"


def encode_index(pieces: Iterable[Piece]) -> Iterator[bytes]:
    """The contents of the objects of an index."""
    lines = bytearray()
    for piece in pieces:
        lines += msgspec.json.encode(piece) + b"\n"
        if len(lines) > OBJECT_BYTES // 4:
            yield gzip.compress(lines, 6)
            lines.clear()
    if lines:
        yield gzip.compress(lines, 6)


def decode_index(data: bytes) -> list[Piece]:
    """The lines in one object of an index. Raises ValueError."""
    unpacker = zlib.decompressobj(16 + zlib.MAX_WBITS)  # with the header of gzip
    try:
        lines = unpacker.decompress(data, 16 * OBJECT_BYTES)
        if not unpacker.eof or unpacker.unused_data:
            raise ValueError("the index is cut short or too long")
        return msgspec.json.Decoder(Piece).decode_lines(lines)
    except (zlib.error, msgspec.MsgspecError, RecursionError) as error:
        raise ValueError(str(error)) from None


def cover(
    needed: Ranges, pieces: Iterable[Piece], *, only_dense: bool = False
) -> tuple[list[Piece], list[Range]]:
    """Pieces that contain the needed bytes of a chunk, and the bytes that none has.

    A piece is dense if at least half of it is needed. Other pieces are chosen last, and not at all with ``only_dense``,
    so that pruning can delete them.
    """
    ranked = []
    for piece in pieces:
        used = size_of(common(piece.ranges, needed))
        is_dense = 2 * used >= size_of(piece.ranges)
        if is_dense or not only_dense:
            ranked.append((not is_dense, -used, piece.name, piece))
    chosen, left = [], merged(needed)
    for *_, piece in sorted(ranked):
        if common(piece.ranges, left):
            chosen.append(piece)
            left = without(left, piece.ranges)
    return chosen, left
