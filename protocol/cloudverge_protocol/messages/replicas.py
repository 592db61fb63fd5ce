"""Messages to a chunkserver: from mounts, from the metaserver, and from other chunkservers.

A docstring that begins with "Metaserver:" describes a request that only the metaserver sends.
"""

from cloudverge_protocol.ids import ChunkId, Epoch, ServerId, SpaceId
from cloudverge_protocol.messages.base import Message
from cloudverge_protocol.messages.chunks import Place
from cloudverge_protocol.messages.namespace import Receipt


class Append(Message, frozen=True):
    """Append the body at ``offset`` of ``chunk`` here and at each of ``onward``, in that order.

    ``crcs`` has one CRC-32C per piece of the body cut at the chunk's block boundaries. With ``sync`` the reply
    has a receipt of every server in the chain for the length reached.
    """

    ticket: str
    chunk: ChunkId
    epoch: Epoch
    offset: int
    crcs: tuple[int, ...]
    sync: bool
    onward: tuple[Place, ...] = ()


class AppendReply(Message, frozen=True):
    """The reply to ``Append``: the length that the chunk has on every server of the chain.

    With ``sync``, it also has their receipts. ``failed`` is the server further down the chain that could not be reached
    or has refused, or 0. Nothing was written on the servers after it, the receipts are those of the servers before it,
    and ``code`` and ``message`` give the reason.
    """

    length: int
    receipts: tuple[Receipt, ...] = ()
    failed: ServerId = ServerId(0)
    code: int = 0
    message: str = ""


class Read(Message, frozen=True):
    """Read [offset, offset + length) of ``chunk``.

    The reply normally has whole blocks. ``exact`` asks for only this range. The caller must still accept whole blocks:
    the server sends them if the range has cleaned bytes or passes the chunk's end.
    """

    ticket: str
    chunk: ChunkId
    offset: int
    length: int
    exact: bool = False


class ReadReply(Message, frozen=True):
    """The body is [start, start + len(body)) of the chunk, whole blocks around what was asked for.

    ``start`` is a multiple of BLOCK_BYTES; the last block may be short (the chunk's end). ``crcs`` has one CRC-32C per
    block. A range that reaches past the end gives what there is.

    With a range ticket or ``exact``, the body is exactly what was asked for, cut at block boundaries for ``crcs``.

    ``unused``: ranges (start, end) of the chunk in the body that were cleaned, and read as zeroes. If the reader's
    extents still refer to them, the file has changed since the reader got these extents.
    """

    start: int
    crcs: tuple[int, ...]
    unused: tuple[tuple[int, int], ...] = ()

    def has_all(self, start: int, end: int) -> bool:
        """Whether files still use all bytes of this range of the chunk."""
        return not any(first < end and start < last for first, last in self.unused)


class ReplicaSeal(Message, frozen=True):
    """Metaserver: stop appends to ``chunk`` by raising its epoch. If ``length`` is not negative, seal it there.

    The metaserver first sends -1 to every replica, and each answers with the length that it can verify. A second
    request then has the final length.
    """

    ticket: str
    chunk: ChunkId
    epoch: Epoch
    length: int = -1


class ReplicaState(Message, frozen=True, omit_defaults=True):
    """What a chunkserver knows of one of its replicas; ``length`` is verified and fsynced.

    For a DAMAGED replica, ``length`` ends at the first damaged block, and ``held_length`` is the whole length.
    ``lacks_fence``: the disk has not stored the seal, so after a restart the server would accept appends with an
    earlier ticket. ``object_bytes``: the size of the chunk's object; only gateways set it.

    Only the reply to REPLICA_STAT has ``verified_at_s`` (0 if it is unknown) and ``is_cleaned``. If that request is
    about a single chunk, the reply also has ``unused``, the ranges (start, end) that were cleaned, and ``bad``, the
    blocks that are known to be damaged.
    """

    chunk: ChunkId
    state: str  # OPEN, SEALED, DAMAGED, ABSENT
    epoch: Epoch
    length: int
    receipt: Receipt | None = None
    verified_at_s: float = 0.0
    is_cleaned: bool = False
    unused: tuple[tuple[int, int], ...] = ()
    object_bytes: int = 0
    held_length: int = 0
    bad: tuple[int, ...] = ()
    lacks_fence: bool = False


class ReplicaStat(Message, frozen=True):
    """Metaserver: the state of these replicas.

    ``awaited_length``: the answer waits for up to a second until so many bytes of the first chunk are durable.
    """

    ticket: str
    chunks: tuple[ChunkId, ...]
    awaited_length: int = 0


class ReplicaStates(Message, frozen=True):
    """The reply to ``ReplicaStat``, in the order of the request's chunks."""

    states: tuple[ReplicaState, ...]


class ReplicaDelete(Message, frozen=True):
    """Metaserver: remove these replicas."""

    ticket: str
    chunks: tuple[ChunkId, ...]


class ReplicaVerify(Message, frozen=True):
    """Metaserver: check every block of ``chunk`` on disk now; ``bad`` of the reply names the failing blocks."""

    ticket: str
    chunk: ChunkId


class ReplicaVerified(Message, frozen=True):
    """Result of REPLICA_VERIFY."""

    length: int
    bad: tuple[int, ...]


class Digest(Message, frozen=True):
    """The contents of a copy: one CRC-32C for each block, with zeroes in the ``unused`` ranges (start, end)."""

    space: SpaceId
    length: int
    crcs: tuple[int, ...]
    unused: tuple[tuple[int, int], ...] = ()


class ReplicaFetch(Message, frozen=True):
    """Metaserver: copy the SEALED ``chunk`` of ``length`` bytes from ``sources``, block by good block.

    ``read_ticket`` lets the receiver READ the chunk from them. ``cleaned`` says that the chunk was cleaned, so its
    replicas may differ in bytes that no file uses. ``lost``: blocks that no source has. The copy is made without them,
    and is DAMAGED. Gateways ignore ``lost``, so their copy fails.

    With ``digest``, nothing is copied: a replica whose sidecar (its file of checksums) is damaged gets these checksums,
    if its bytes match them.
    """

    ticket: str
    chunk: ChunkId
    space: SpaceId
    epoch: Epoch
    length: int
    sources: tuple[Place, ...]
    read_ticket: str = ""
    cleaned: bool = False
    lost: tuple[int, ...] = ()
    digest: Digest | None = None


class ReplicaClean(Message, frozen=True):
    """Metaserver: no file uses these ranges (start, end) of the SEALED ``chunk``: free their disk space.

    From now on they read as zeroes. Only whole pages give space back, and the rest of a range is overwritten.
    """

    ticket: str
    chunk: ChunkId
    unused: tuple[tuple[int, int], ...]


class ReplicaDigest(Message, frozen=True):
    """Metaserver: the ``Digest`` of this copy, as if it ended at ``length`` and these ranges were unused, too."""

    ticket: str
    chunk: ChunkId
    length: int
    unused: tuple[tuple[int, int], ...] = ()


class ReplicaList(Message, frozen=True):
    """Metaserver: all chunks on this disk whose id leaves the remainder ``part`` when divided by LIST_PARTS."""

    ticket: str
    part: int


class ReplicaListed(Message, frozen=True):
    """The reply to ``ReplicaList``. The chunks are in any order."""

    chunks: tuple[ChunkId, ...]


class BucketMark(Message, frozen=True):
    """Metaserver, to a gateway: read the database mark in the bucket.

    If it equals ``expected`` and ``new`` is not empty, replace it by ``new``.
    """

    ticket: str
    expected: str = ""
    new: str = ""


class BucketMarked(Message, frozen=True):
    """The database mark that was in the bucket before the request; empty if there was none."""

    mark: str


class BucketList(Message, frozen=True):
    """Metaserver, to a gateway: the next objects in its bucket, of chunks above ``after``."""

    ticket: str
    after: ChunkId


class BucketListed(Message, frozen=True):
    """Chunks in rising order, each with the size of its object. An empty list ends the listing."""

    objects: tuple[tuple[ChunkId, int], ...]


class Epochs(Message, frozen=True):
    """Metaserver: from now on refuse tickets of these spaces with a lower membership epoch (a right was revoked).

    ``removed``: also refuse all tickets that name one of these chunkservers.
    """

    ticket: str
    spaces: tuple[tuple[SpaceId, Epoch], ...]
    removed: tuple[ServerId, ...] = ()
