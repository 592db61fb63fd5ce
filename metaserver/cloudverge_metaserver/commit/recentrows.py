"""Keeps rows in memory between two batches of a session, so that a small batch needs only one round trip.

A mount that calls fsync often sends many small batches about the same few rows. After a batch, this process knows these
rows, their chunks, and the session's rights. ``spaces.revision`` tells whether they are still current, because every
transaction that locks the space's row raises it, in any metaserver. So a batch may be applied to the rows in memory and
written by one statement. This statement first raises the revision from exactly the remembered value, and checks that
the rows which the batch creates do not exist; otherwise it changes nothing.

Invariants: the cached rows equal the committed rows at ``revision``, or they are thrown away. Only one task at a time
uses them (``take``). Their size and number are limited. They are in memory only, so a restart forgets them.
"""

import time
from collections.abc import Collection
from dataclasses import dataclass, field, replace
from typing import Final

from cachetools import FIFOCache

from cloudverge_auth.tokens import Identity
from cloudverge_metaserver.access.admission import Admitted, terms_of
from cloudverge_metaserver.chunks.durability import ChunkFacts
from cloudverge_metaserver.commit.apply import Applied, IdRanges
from cloudverge_metaserver.commit.turns import Series
from cloudverge_metaserver.commit.workingset import BatchSet
from cloudverge_protocol.extents import bytes_in
from cloudverge_protocol.ids import ChunkId, InodeId, SessionId, SpaceId
from cloudverge_protocol.messages import Batch
from cloudverge_protocol.operations import CloneRange, Create, Write

SPACES_MAX: Final = 64
SESSIONS_MAX: Final = 16  # of one space
ROWS_MAX: Final = 1_000  # of one session; keys known to be absent count too
BYTES_MAX: Final = 1 << 20  # of one session, estimated
CHUNKS_MAX: Final = 64
FEW: Final = 4  # a batch with at most this many entries adds little memory
WEIGH_EVERY: Final = 32  # the memory of the rows is measured after this many such batches
# Other spaces can use up an owner's quota without changing this space's revision. So the cached free part of it is
# trusted only for this time, and only for the following numbers of new bytes and inodes.
SHARED_FOR_S: Final = 1.0
SHARED_BYTES: Final = 256 * 1024  # added within SHARED_FOR_S
SHARED_INODES: Final = 16


@dataclass(slots=True)
class Kept:
    """The cached rows of one session, and the state of its space, as its last batch left them."""

    admitted: Admitted
    ws: BatchSet = field(default_factory=BatchSet)
    chunks: dict[ChunkId, ChunkFacts] = field(default_factory=dict)
    ids: IdRanges | None = None  # the id ranges of the session; None: not loaded
    # When ``admitted`` was loaded from the database.
    looked_at_s: float = field(default_factory=time.monotonic)
    spent_bytes: int = 0  # an upper bound of the bytes added since ``looked_at_s``
    spent_inodes: int = 0
    # The session has created a name that an item had left before. Its new names are then loaded instead of presumed
    # absent, because each wrong presumption costs a failed commit and all cached rows.
    reuses_names: bool = False
    unweighed: int = 0  # batches since the memory of the rows was measured

    def is_for(self, identity: Identity, batch: Batch) -> bool:
        """Whether the cached rows may serve this batch: its session, rights and quotas are the same."""
        admitted = self.admitted
        return (
            self._may_spend(batch)
            and admitted.terms == terms_of(identity)
            and admitted.user == identity.user
            and admitted.session == batch.session
            and admitted.incarnation == batch.incarnation
            and admitted.lease_epoch == batch.lease_epoch
            and admitted.membership_epoch == identity.membership_epoch
        )

    def _may_spend(self, batch: Batch) -> bool:
        """Whether ``batch`` is within the ``SHARED_`` limits, so that the owner's quota need not be read again.

        The bytes and inodes of the batch count as spent from now on.
        """
        if not self.admitted.shares_quota:
            return True
        for entry in batch.entries:
            op = entry.op
            if isinstance(op, Create):
                self.spent_inodes += 1
            elif isinstance(op, Write):
                self.spent_bytes += max(0, bytes_in(op.extents))
            elif isinstance(op, CloneRange):
                self.spent_bytes += max(0, op.length)
        return (
            time.monotonic() < self.looked_at_s + SHARED_FOR_S
            and self.spent_bytes <= SHARED_BYTES
            and self.spent_inodes <= SHARED_INODES
        )

    def settle(self, applied: Applied, grown_bytes: int, revision: int) -> None:
        """Everything applied is committed, and the space is now at ``revision``."""
        self.ws.settle(self.admitted.session)
        for chunk, end in applied.ends.items():
            facts = self.chunks[chunk]
            facts.committed_end = max(facts.committed_end, end)
        for chunk in applied.done:
            del self.chunks[chunk]
        self.unweighed += WEIGH_EVERY if len(applied.entries) > FEW else 1
        last = applied.last
        due_s = time.monotonic() + last.every_s if last.is_new else self.admitted.moment_due_s
        self.admitted = replace(
            self.admitted,
            revision=revision,
            seq=applied.seq,
            used_bytes=self.admitted.used_bytes + grown_bytes,
            used_inodes=applied.used_inodes,
            high_water={**self.admitted.high_water, **applied.high_water},
            moment=last._replace(is_new=False),
            moment_due_s=due_s + applied.delay_s,
        )

    def follow(self, latest: Admitted, changed: Collection[InodeId]) -> bool:
        """Another session has committed a batch. Returns whether these rows are still valid."""
        mine = self.admitted
        if mine.revision + 1 != latest.revision or not self.ws.inodes.keys().isdisjoint(changed):
            return False
        self.admitted = replace(
            mine,
            revision=latest.revision,
            seq=latest.seq,
            used_bytes=latest.used_bytes,
            used_inodes=latest.used_inodes,
            moment=latest.moment,
            moment_due_s=latest.moment_due_s,
        )
        return True

    def is_small(self) -> bool:
        """Whether these rows may stay in memory. Their size is calculated only when they may have grown much."""
        if self.ws.rows > ROWS_MAX or len(self.chunks) > CHUNKS_MAX:
            return False
        if self.unweighed < WEIGH_EVERY:
            return True
        self.unweighed = 0
        return self.ws.size_bytes() <= BYTES_MAX


class KeptSpaces:
    """The sessions with the most recent batches, by space."""

    def __init__(self) -> None:
        self._spaces: FIFOCache[SpaceId, dict[SessionId, Kept]] = FIFOCache(SPACES_MAX)
        self.series = Series()  # must outlast the rows of a session, which each turn of another one outdates

    def take(self, space: SpaceId, session: SessionId) -> Kept | None:
        """Remove and return the rows of a session. The caller puts them back if they are still valid."""
        return self._spaces.get(space, {}).pop(session, None)

    def has(self, space: SpaceId) -> bool:
        """Whether rows of any session of this space are here."""
        return bool(self._spaces.get(space))

    def put(self, space: SpaceId, kept: Kept, changed: Collection[InodeId]) -> None:
        """Keep the rows for the next batch. ``changed`` has the inodes that the last batch has touched.

        The rows of other sessions are still valid if they have none of these inodes.
        """
        others = self._spaces.pop(space, {})
        found = {session: other for session, other in others.items() if other.follow(kept.admitted, changed)}
        if kept.is_small() and len(found) < SESSIONS_MAX:
            found[kept.admitted.session] = kept
        if found:
            self._spaces[space] = found
