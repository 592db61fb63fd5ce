"""For each frame type: requests of ``own`` that name what belongs to ``other``. All must be refused."""

import secrets
from collections.abc import Callable

from cloudverge_protocol import messages as m
from cloudverge_protocol.checksum import crc32c
from cloudverge_protocol.ids import ServerId
from cloudverge_protocol.inodes import Extent
from cloudverge_protocol.messages import FrameType, Message
from cloudverge_protocol.operations import Entry, Write
from tests.fixtures.accounts import Ids, Person


class Asking:
    """What a row may use: the caller's ids and tickets, and the ids that are named in the request."""

    def __init__(self, own: Person, other: Ids, read: str = "", append: str = "") -> None:
        self.own, self.other = own.ids, other
        self.read = read or "no ticket"
        self.append = append or "no ticket"
        self.receipts = own.receipts

    def session(self) -> tuple[int, int, int]:
        return self.own.session, self.own.incarnation, self.own.lease_epoch

    def their_session(self) -> tuple[int, int, int]:
        return self.other.session, self.other.incarnation, self.other.lease_epoch

    def batch(self, *operations: object, session: tuple[int, int, int] | None = None) -> m.Batch:
        mine = session or self.session()
        entries = tuple(Entry(mine[1], 1000 + n, op) for n, op in enumerate(operations))
        return m.Batch(*mine, (), entries)

    def write(self) -> Write:
        now_ns = 1
        return Write(self.own.ino, (Extent(0, 1, self.other.chunk, 0),), 1, now_ns, now_ns)


Row = Callable[[Asking], Message]

ROWS: dict[FrameType, tuple[Row, ...]] = {
    FrameType.HELLO: (),  # is how a caller becomes known: it has tests of its own
    FrameType.PING: (lambda a: m.Empty(),),
    FrameType.SESSION_OPEN: (lambda a: m.SessionOpen(a.other.space, secrets.token_bytes(16), "thief"),),
    FrameType.SESSION_RENEW: (lambda a: m.SessionRef(*a.their_session()),),
    FrameType.SESSION_CLOSE: (lambda a: m.SessionRef(*a.their_session()),),
    FrameType.INCARNATION_CLOSE: (
        lambda a: m.IncarnationClose(*a.their_session(), a.other.incarnation),
        lambda a: m.IncarnationClose(*a.session(), a.other.incarnation),
    ),
    FrameType.IDS: (lambda a: m.Ids(*a.their_session(), 10),),
    FrameType.BATCH: (
        lambda a: a.batch(session=a.their_session()),
        lambda a: a.batch(a.write(), session=a.their_session()),
        lambda a: a.batch(a.write()),
        lambda a: m.Batch(*a.session(), (m.Receipt(1, a.other.chunk, 1, 1, b"m" * 16),), ()),
    ),
    FrameType.TREE: (lambda a: m.Tree(a.other.space, 1),),
    FrameType.LOAD: (
        lambda a: m.Load(a.other.space, inodes=(1,)),
        lambda a: m.Load(a.other.space, dentries=((1, b"file"),), regions=((a.other.ino, 0),)),
    ),
    FrameType.CHUNK_ALLOCATE: (lambda a: m.ChunkAllocate(*a.their_session()),),
    FrameType.CHUNK_SEAL: (
        lambda a: m.ChunkSeal(*a.their_session(), a.other.chunk),
        lambda a: m.ChunkSeal(*a.session(), a.other.chunk),
    ),
    FrameType.CHUNK_PIN: (lambda a: m.ChunkPin(*a.their_session(), (a.other.chunk,)),),
    FrameType.CHUNK_LOCATE: (
        lambda a: m.ChunkLocate(a.other.space, (a.other.chunk,)),
        lambda a: m.ChunkLocate(a.own.space, (a.other.chunk,)),
    ),
    FrameType.TICKETS: (
        lambda a: m.Tickets(a.other.space, *a.their_session()),
        lambda a: m.Tickets(a.other.space, *a.session(), (a.other.chunk,)),
        lambda a: m.Tickets(a.other.space, *a.session(), (), (ServerId(1),)),
        lambda a: m.Tickets(a.other.space, *a.session(), (), (), (m.Span(a.other.ino, 0, 1),)),
    ),
    FrameType.DAMAGE: (
        lambda a: m.Damage(a.other.space, a.other.chunk, 1),
        lambda a: m.Damage(a.own.space, a.other.chunk, 1),
    ),
    FrameType.FEED: (lambda a: m.Feed(a.other.space, 0),),
    FrameType.MOMENTS: (lambda a: m.Moments(a.other.space, 1),),
    FrameType.VERSIONS: (lambda a: m.Versions(a.other.space, 1, b"file"),),
    FrameType.TRASH: (lambda a: m.Trash(a.other.space),),
    FrameType.CHANGED_BY: (lambda a: m.ChangedBy(a.other.space, "", 0.0),),
    FrameType.SNAPSHOT: (
        lambda a: m.Snapshot(a.other.space),
        lambda a: m.Snapshot(a.other.space, 1, b"name"),
    ),
    FrameType.RETENTION: (
        lambda a: m.Retention(a.other.space, dry_run=True),
        lambda a: m.Retention(a.other.space),
        lambda a: m.Retention(a.other.space, "none"),
    ),
    FrameType.PURGE_PREVIEW: (
        lambda a: m.Purge(a.other.space, a.other.session, (a.other.ino,), True),
        lambda a: m.Purge(a.own.space, a.other.session, (1,), True),
    ),
    FrameType.PURGE_STEP: (
        lambda a: m.Purge(a.other.space, a.other.session, (a.other.ino,), True),
        lambda a: m.Purge(a.own.space, a.other.session, (1,), True),
    ),
    FrameType.EVENTS: (lambda a: m.Events(*a.their_session()),),
    FrameType.ACQUIRE: (lambda a: m.Acquire(*a.their_session(), 1, 1, (m.WHOLE_SPACE,)),),
    FrameType.RELEASE: (lambda a: m.Release(*a.their_session(), 1, 1, 1, (m.WHOLE_SPACE,)),),
    FrameType.LOCK: (
        lambda a: m.Lock(
            *a.their_session(), 1, 1, m.LockOwner(a.other.ino, False, 1), m.LockedRange(0, 1, True, 1)
        ),
    ),
    FrameType.LOCKS: (lambda a: m.Locks(*a.their_session(), 1, 1, ()),),
    FrameType.APPEND: (
        lambda a: m.Append(a.append, a.other.chunk, 1, 0, (crc32c(b"x"),), False),
        lambda a: m.Append(a.read, a.other.chunk, 1, 0, (crc32c(b"x"),), False),
    ),
    FrameType.READ: (
        lambda a: m.Read(a.read, a.other.chunk, 0, 1),
        lambda a: m.Read(a.append, a.other.chunk, 0, 1),
    ),
    FrameType.REPLICA_SEAL: (
        lambda a: m.ReplicaSeal(a.read, a.other.chunk, 9),
        lambda a: m.ReplicaSeal(a.append, a.other.chunk, 9),
    ),
    FrameType.REPLICA_STAT: (lambda a: m.ReplicaStat(a.append, (a.other.chunk,)),),
    FrameType.REPLICA_DELETE: (lambda a: m.ReplicaDelete(a.append, (a.other.chunk,)),),
    FrameType.REPLICA_VERIFY: (lambda a: m.ReplicaVerify(a.append, a.other.chunk),),
    FrameType.REPLICA_CLEAN: (lambda a: m.ReplicaClean(a.append, a.other.chunk, ((0, 4096),)),),
    FrameType.REPLICA_FETCH: (
        lambda a: m.ReplicaFetch(a.append, a.other.chunk, a.other.space, 9, 1, (m.Place(1, "127.0.0.1", 1),)),
    ),
    FrameType.REPLICA_DIGEST: (lambda a: m.ReplicaDigest(a.append, a.other.chunk, 1),),
    FrameType.REPLICA_LIST: (lambda a: m.ReplicaList(a.append, 0),),
    FrameType.BUCKET_MARK: (lambda a: m.BucketMark(a.append),),
    FrameType.BUCKET_LIST: (lambda a: m.BucketList(a.append, a.other.chunk),),
    FrameType.EPOCHS: (lambda a: m.Epochs(a.append, ((a.other.space, 1 << 40),)),),
}
