"""The messages in frames: one request struct and one reply struct for each frame type.

Fields are positional on the wire (array_like), so a change of a message needs a new ``PROTOCOL_VERSION``.
``SessionReply`` and ``Digest`` are also stored, and must go on decoding what is on disks. A reply frame
repeats its request's type and id with FLAG_REPLY; an error reply carries ``ErrorReply`` whatever the type.
``REQUESTS`` and ``REPLIES`` are the whole vocabulary: a frame type that is not in them does not exist.
The structs lie in modules by subject, and all of them are to be had from here.
Lists that would cost much have a greatest length here: what is longer is refused before it is decoded.
"""

import enum
from typing import Final

from cloudverge_protocol.messages.base import Empty, ErrorReply, Hello, HelloReply, Message
from cloudverge_protocol.messages.chunks import (
    ChunkAllocate,
    ChunkGrant,
    ChunkGrants,
    ChunkLocate,
    ChunkLocateReply,
    ChunkPin,
    ChunkPlaces,
    ChunkSeal,
    ChunkSealed,
    ChunksPinned,
    Damage,
    Place,
    RangeTicket,
    Span,
    Tickets,
    TicketsReply,
)
from cloudverge_protocol.messages.leases import (
    LEASE_WAIT_S,
    UNITS_MAX,
    WHOLE_SPACE,
    Acquire,
    AcquireReply,
    Change,
    Events,
    EventsReply,
    Recall,
    Release,
)
from cloudverge_protocol.messages.locks import (
    LOCKS_AT_ONCE,
    Lock,
    LockedRange,
    LockOwner,
    LockReply,
    Locks,
    LocksReply,
    OwnedLocks,
)
from cloudverge_protocol.messages.namespace import (
    Batch,
    BatchReply,
    Feed,
    FeedReply,
    Folder,
    Load,
    LoadReply,
    Receipt,
    Tree,
    TreeReply,
)
from cloudverge_protocol.messages.past import (
    PURGED_AT_ONCE,
    ChangedBy,
    ChangedByReply,
    Deleted,
    Moment,
    Moments,
    MomentsReply,
    Named,
    Purge,
    PurgePreview,
    PurgeStep,
    Retention,
    RetentionReply,
    Snapshot,
    SnapshotsReply,
    Trash,
    TrashReply,
    Version,
    Versions,
    VersionsReply,
)
from cloudverge_protocol.messages.replicas import (
    Append,
    AppendReply,
    BucketList,
    BucketListed,
    BucketMark,
    BucketMarked,
    Digest,
    Epochs,
    Read,
    ReadReply,
    ReplicaClean,
    ReplicaDelete,
    ReplicaDigest,
    ReplicaFetch,
    ReplicaList,
    ReplicaListed,
    ReplicaSeal,
    ReplicaStat,
    ReplicaState,
    ReplicaStates,
    ReplicaVerified,
    ReplicaVerify,
)
from cloudverge_protocol.messages.sessions import (
    Ids,
    IdsReply,
    IncarnationClose,
    SessionOpen,
    SessionRef,
    SessionRenewed,
    SessionReply,
    Spare,
)

__all__ = [
    "LEASE_WAIT_S", "LOCKS_AT_ONCE", "PURGED_AT_ONCE", "REPLIES", "REQUESTS", "UNITS_MAX", "WHOLE_SPACE",
    "Acquire", "AcquireReply", "Append", "AppendReply", "Batch", "BatchReply", "BucketList", "BucketListed",
    "BucketMark", "BucketMarked", "Change", "ChangedBy",
    "ChangedByReply", "ChunkAllocate", "ChunkGrant", "ChunkGrants", "ChunkLocate", "ChunkLocateReply",
    "ChunkPin", "ChunkPlaces", "ChunkSeal", "ChunkSealed", "ChunksPinned",
    "Damage", "Deleted", "Digest", "Empty", "Epochs", "ErrorReply",
    "Events",
    "EventsReply", "Feed", "FeedReply", "Folder", "FrameType", "Hello", "HelloReply", "Ids", "IdsReply",
    "IncarnationClose", "Load", "LoadReply", "Lock", "LockOwner", "LockReply", "LockedRange", "Locks",
    "LocksReply", "Message", "Moment", "Moments", "MomentsReply", "Named", "OwnedLocks", "Place", "Purge",
    "PurgePreview", "PurgeStep",
    "RangeTicket", "Read", "ReadReply", "Recall", "Receipt", "Release", "ReplicaClean", "ReplicaDelete",
    "ReplicaDigest", "ReplicaFetch", "ReplicaList", "ReplicaListed",
    "ReplicaSeal", "ReplicaStat", "ReplicaState", "ReplicaStates", "ReplicaVerified",
    "ReplicaVerify", "Retention", "RetentionReply", "SessionOpen", "SessionRef", "SessionRenewed",
    "SessionReply", "Snapshot", "SnapshotsReply", "Span", "Spare",
    "Tickets", "TicketsReply", "Trash", "TrashReply",
    "Tree", "TreeReply", "Version", "Versions", "VersionsReply",
]  # fmt: skip


class FrameType(enum.IntEnum):
    """Stable numbers; 1..19 any server, 20..59 metaserver, 60..89 chunkserver. 44 is retired."""

    HELLO = 1
    PING = 2
    SESSION_OPEN = 20
    SESSION_RENEW = 21
    SESSION_CLOSE = 22
    INCARNATION_CLOSE = 23
    IDS = 24
    BATCH = 25
    TREE = 26
    LOAD = 27
    CHUNK_ALLOCATE = 28
    CHUNK_SEAL = 29
    CHUNK_LOCATE = 30
    TICKETS = 31
    DAMAGE = 32
    FEED = 33
    EVENTS = 34
    ACQUIRE = 35
    RELEASE = 36
    LOCK = 37
    LOCKS = 38
    MOMENTS = 39
    VERSIONS = 40
    TRASH = 41
    CHANGED_BY = 42
    SNAPSHOT = 43
    RETENTION = 45
    PURGE_PREVIEW = 46
    CHUNK_PIN = 47
    PURGE_STEP = 48
    APPEND = 60
    READ = 61
    REPLICA_SEAL = 62
    REPLICA_STAT = 63
    REPLICA_DELETE = 64
    REPLICA_VERIFY = 65
    REPLICA_FETCH = 66
    EPOCHS = 67
    REPLICA_CLEAN = 68
    BUCKET_LIST = 69
    REPLICA_DIGEST = 70
    REPLICA_LIST = 71
    BUCKET_MARK = 72


REQUESTS: Final[dict[FrameType, type[Message]]] = {
    FrameType.HELLO: Hello,
    FrameType.PING: Empty,
    FrameType.SESSION_OPEN: SessionOpen,
    FrameType.SESSION_RENEW: SessionRef,
    FrameType.SESSION_CLOSE: SessionRef,
    FrameType.INCARNATION_CLOSE: IncarnationClose,
    FrameType.IDS: Ids,
    FrameType.BATCH: Batch,
    FrameType.TREE: Tree,
    FrameType.LOAD: Load,
    FrameType.CHUNK_ALLOCATE: ChunkAllocate,
    FrameType.CHUNK_SEAL: ChunkSeal,
    FrameType.CHUNK_PIN: ChunkPin,
    FrameType.CHUNK_LOCATE: ChunkLocate,
    FrameType.TICKETS: Tickets,
    FrameType.DAMAGE: Damage,
    FrameType.FEED: Feed,
    FrameType.EVENTS: Events,
    FrameType.ACQUIRE: Acquire,
    FrameType.RELEASE: Release,
    FrameType.LOCK: Lock,
    FrameType.LOCKS: Locks,
    FrameType.MOMENTS: Moments,
    FrameType.VERSIONS: Versions,
    FrameType.TRASH: Trash,
    FrameType.CHANGED_BY: ChangedBy,
    FrameType.SNAPSHOT: Snapshot,
    FrameType.RETENTION: Retention,
    FrameType.PURGE_PREVIEW: Purge,
    FrameType.PURGE_STEP: Purge,
    FrameType.APPEND: Append,
    FrameType.READ: Read,
    FrameType.REPLICA_SEAL: ReplicaSeal,
    FrameType.REPLICA_STAT: ReplicaStat,
    FrameType.REPLICA_DELETE: ReplicaDelete,
    FrameType.REPLICA_VERIFY: ReplicaVerify,
    FrameType.REPLICA_FETCH: ReplicaFetch,
    FrameType.EPOCHS: Epochs,
    FrameType.REPLICA_CLEAN: ReplicaClean,
    FrameType.BUCKET_LIST: BucketList,
    FrameType.REPLICA_DIGEST: ReplicaDigest,
    FrameType.REPLICA_LIST: ReplicaList,
    FrameType.BUCKET_MARK: BucketMark,
}

REPLIES: Final[dict[FrameType, type[Message]]] = {
    FrameType.HELLO: HelloReply,
    FrameType.PING: Empty,
    FrameType.SESSION_OPEN: SessionReply,
    FrameType.SESSION_RENEW: SessionRenewed,
    FrameType.SESSION_CLOSE: Empty,
    FrameType.INCARNATION_CLOSE: Empty,
    FrameType.IDS: IdsReply,
    FrameType.BATCH: BatchReply,
    FrameType.TREE: TreeReply,
    FrameType.LOAD: LoadReply,
    FrameType.CHUNK_ALLOCATE: ChunkGrants,
    FrameType.CHUNK_SEAL: ChunkSealed,
    FrameType.CHUNK_PIN: ChunksPinned,
    FrameType.CHUNK_LOCATE: ChunkLocateReply,
    FrameType.TICKETS: TicketsReply,
    FrameType.DAMAGE: Empty,
    FrameType.FEED: FeedReply,
    FrameType.EVENTS: EventsReply,
    FrameType.ACQUIRE: AcquireReply,
    FrameType.RELEASE: Empty,
    FrameType.LOCK: LockReply,
    FrameType.LOCKS: LocksReply,
    FrameType.MOMENTS: MomentsReply,
    FrameType.VERSIONS: VersionsReply,
    FrameType.TRASH: TrashReply,
    FrameType.CHANGED_BY: ChangedByReply,
    FrameType.SNAPSHOT: SnapshotsReply,
    FrameType.RETENTION: RetentionReply,
    FrameType.PURGE_PREVIEW: PurgePreview,
    FrameType.PURGE_STEP: PurgeStep,
    FrameType.APPEND: AppendReply,
    FrameType.READ: ReadReply,
    FrameType.REPLICA_SEAL: ReplicaState,
    FrameType.REPLICA_STAT: ReplicaStates,
    FrameType.REPLICA_DELETE: Empty,
    FrameType.REPLICA_VERIFY: ReplicaVerified,
    FrameType.REPLICA_FETCH: ReplicaState,
    FrameType.EPOCHS: Empty,
    FrameType.REPLICA_CLEAN: Empty,
    FrameType.BUCKET_LIST: BucketListed,
    FrameType.REPLICA_DIGEST: Digest,
    FrameType.REPLICA_LIST: ReplicaListed,
    FrameType.BUCKET_MARK: BucketMarked,
}
