"""Typed calls to the metaserver.

Each call says whether it may be repeated after a lost connection. CHUNK_ALLOCATE and IDS may not: the server would
grant chunks or numbers twice, which is harmless but wasteful. SNAPSHOT is not repeated either. All others are
idempotent by the rules of the protocol.
"""

from msgspec.structs import replace

from cloudverge_client.servers.reconnect import Link
from cloudverge_protocol import messages as m
from cloudverge_protocol.messages import FrameType, Message

# A step of a purge has hundreds of transactions, which take turns with the commits of all devices.
PURGE_STEP_S = 300.0
WAIT_SPARE_S = 5.0  # added to the waiting time of a long poll, to get its timeout


class MetaClient:
    """Typed calls over a link to the space's home metaserver. All raise CloudVergeError."""

    def __init__(self, link: Link) -> None:
        self.link = link

    def round_trip_s(self) -> float:
        """See ``Link``."""
        return self.link.round_trip_s

    async def _ask[T: Message](
        self,
        kind: FrameType,
        request: Message,
        reply: type[T],
        *,
        timeout_s: float = 20.0,
        again: bool = True,
        probes: bool = False,
    ) -> T:
        answer, _ = await self.link.call(kind, request, timeout_s=timeout_s, idempotent=again, probes=probes)
        assert isinstance(answer, reply)
        return answer

    async def open_session(self, request: m.SessionOpen) -> m.SessionReply:
        """Open this mount's session on a space."""
        return await self._ask(FrameType.SESSION_OPEN, request, m.SessionReply, probes=True)

    async def renew(self, request: m.SessionRef) -> m.SessionRenewed:
        """Extend the session's lease."""
        return await self._ask(FrameType.SESSION_RENEW, request, m.SessionRenewed, timeout_s=5.0, probes=True)

    async def close_session(self, request: m.SessionRef) -> m.Empty:
        """End the session, and with it its lease."""
        return await self._ask(FrameType.SESSION_CLOSE, request, m.Empty)

    async def close_incarnation(self, request: m.IncarnationClose) -> m.Empty:
        """Report that the journal of an old incarnation has been sent."""
        return await self._ask(FrameType.INCARNATION_CLOSE, request, m.Empty)

    async def ids(self, request: m.Ids) -> m.IdsReply:
        """Get a range of inode and dentry ids."""
        return await self._ask(FrameType.IDS, request, m.IdsReply, again=False)

    async def batch(self, request: m.Batch) -> m.BatchReply:
        """Commit journal entries."""
        return await self._ask(FrameType.BATCH, request, m.BatchReply)

    async def tree(self, request: m.Tree) -> m.TreeReply:
        """List a folder and the tree below it."""
        return await self._ask(FrameType.TREE, request, m.TreeReply)

    async def load(self, request: m.Load) -> m.LoadReply:
        """Read single rows."""
        return await self._ask(FrameType.LOAD, request, m.LoadReply)

    async def moments(self, request: m.Moments) -> m.MomentsReply:
        """List the snapshots that contain an inode, from all pages of the answer."""
        reply = await self._ask(FrameType.MOMENTS, request, m.MomentsReply)
        # Drop duplicates, because later pages repeat the named snapshots.
        found = dict.fromkeys(reply.moments)
        while reply.next:
            reply = await self._ask(FrameType.MOMENTS, replace(request, before=reply.next), m.MomentsReply)
            found.update(dict.fromkeys(reply.moments))
        return m.MomentsReply(tuple(sorted(found, key=lambda moment: moment.seq)))

    async def versions(self, request: m.Versions) -> m.VersionsReply:
        """List the kept versions of a name, from all pages."""
        reply = await self._ask(FrameType.VERSIONS, request, m.VersionsReply)
        versions, followed = list(reply.versions), set(reply.followed)
        while reply.next is not None:
            reply = await self._ask(FrameType.VERSIONS, replace(request, before=reply.next), m.VersionsReply)
            versions += reply.versions
            followed.update(reply.followed)
        return replace(reply, versions=tuple(versions), followed=tuple(followed))

    async def trash(self, request: m.Trash) -> m.TrashReply:
        """List one page of deleted files."""
        return await self._ask(FrameType.TRASH, request, m.TrashReply)

    async def changed_by(self, request: m.ChangedBy) -> m.ChangedByReply:
        """List what a device has changed."""
        return await self._ask(FrameType.CHANGED_BY, request, m.ChangedByReply)

    async def snapshot(self, request: m.Snapshot) -> m.SnapshotsReply:
        """Add or remove the name of a snapshot."""
        return await self._ask(FrameType.SNAPSHOT, request, m.SnapshotsReply, again=False)

    async def retention(self, request: m.Retention) -> m.RetentionReply:
        """Get or set for how long automatic snapshots and the trash are kept."""
        return await self._ask(FrameType.RETENTION, request, m.RetentionReply)

    async def purge_step(self, request: m.Purge) -> m.PurgeStep:
        """Do the next step of a purge."""
        return await self._ask(FrameType.PURGE_STEP, request, m.PurgeStep, timeout_s=PURGE_STEP_S)

    async def purge_preview(self, request: m.Purge) -> m.PurgePreview:
        """What ``purge_step`` would remove."""
        return await self._ask(FrameType.PURGE_PREVIEW, request, m.PurgePreview, timeout_s=PURGE_STEP_S)

    async def feed(self, request: m.Feed) -> m.FeedReply:
        """Read the oplog."""
        return await self._ask(FrameType.FEED, request, m.FeedReply)

    async def events(self, request: m.Events) -> m.EventsReply:
        """Wait for recalls and for changes by other mounts (a long poll)."""
        return await self._ask(
            FrameType.EVENTS, request, m.EventsReply, timeout_s=request.wait_s + WAIT_SPARE_S
        )

    async def acquire(self, request: m.Acquire) -> m.AcquireReply:
        """Ask for the right to read or change a shared space."""
        return await self._ask(
            FrameType.ACQUIRE, request, m.AcquireReply, timeout_s=request.wait_s + WAIT_SPARE_S
        )

    async def release(self, request: m.Release) -> m.Empty:
        """Give back a right that ``acquire`` has got."""
        return await self._ask(FrameType.RELEASE, request, m.Empty, timeout_s=5.0)

    async def lock(self, request: m.Lock) -> m.LockReply:
        """Ask for a file lock in a shared space."""
        return await self._ask(FrameType.LOCK, request, m.LockReply, timeout_s=request.wait_s + WAIT_SPARE_S)

    async def locks(self, request: m.Locks) -> m.LocksReply:
        """Report file locks in a shared space."""
        return await self._ask(FrameType.LOCKS, request, m.LocksReply, timeout_s=5.0)

    async def allocate(self, request: m.ChunkAllocate) -> m.ChunkGrants:
        """Get chunks to append to."""
        return await self._ask(FrameType.CHUNK_ALLOCATE, request, m.ChunkGrants, again=False)

    async def seal(self, request: m.ChunkSeal) -> m.ChunkSealed:
        """End the appends to a chunk."""
        return await self._ask(FrameType.CHUNK_SEAL, request, m.ChunkSealed)

    async def pin(self, request: m.ChunkPin) -> m.ChunksPinned:
        """Pin earlier chunks of this session again, so that their bytes can be reused."""
        return await self._ask(FrameType.CHUNK_PIN, request, m.ChunksPinned)

    async def locate(self, request: m.ChunkLocate) -> m.ChunkLocateReply:
        """Find the replicas of chunks."""
        return await self._ask(FrameType.CHUNK_LOCATE, request, m.ChunkLocateReply)

    async def tickets(self, request: m.Tickets) -> m.TicketsReply:
        """Get fresh chunk tickets."""
        return await self._ask(FrameType.TICKETS, request, m.TicketsReply)

    async def damage(self, request: m.Damage) -> m.Empty:
        """Report a replica that gave bad bytes."""
        return await self._ask(FrameType.DAMAGE, request, m.Empty)
