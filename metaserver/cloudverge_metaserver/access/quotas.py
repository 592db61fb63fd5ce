"""Quotas: how much a space may contain, and how much a mount may accept before it asks again.

A space has its own quota, and counts against the quota of its owner together with the owner's other spaces. A mount
answers its programs at once and commits later, so it must not accept more than the metaserver can store. The metaserver
therefore gives each mount a reservation, which this module calls a *promise*: a level up to which the use of the space
may grow by what this mount adds. The unused part of a promise is not available to other mounts, so all together never
accept more than the quota.

Example: a space has a quota of 10 GB, of which 6 GB are used. Ann's laptop is promised the level 6.25 GB, so it may
accept 250 MB. Bob's desktop can then be promised only some of the other 3.75 GB.

The session lease stores the promise as a limit for the session's own growth, because other sessions change the use of
the space, too. A mount is told its promise as a level of the whole use, together with the use at that time.

Only the mount can make a promise smaller. Each renewal contains a *claim*: the level that the mount wants, and beyond
which it accepts nothing until the answer arrives. An idle mount claims little more than it uses, and a writing mount
claims in advance. If no other mount is active, the promise covers the whole quota. The promise ends when the lease
expires, so a sleeping laptop does not block others. Without any quota, nothing is promised (0).
"""

from typing import Final, NamedTuple

import asyncpg

from cloudverge_metaserver.access.idlerows import EXPIRY
from cloudverge_metaserver.database.rows import Connection
from cloudverge_protocol.ids import Seq, SessionId, SpaceId, UserId

SHARE_BYTES: Final = 256 << 20  # the most that a renewal adds to a promise while other mounts are active
SHARE_INODES: Final = 4096
LEAST_BYTES: Final = 8 << 20  # smallest promise: the last free bytes are not divided further
LEAST_INODES: Final = 256
NO_SESSION: Final = SessionId(0)

_ALONE: Final = "select pg_advisory_xact_lock(hashtextextended('cloudverge owner', $1))"
_STANDING: Final = f"""
    select s.seq, s.used_bytes, s.used_inodes, s.quota_bytes, s.quota_inodes, s.owner, s.owner_quota_bytes,
        s.owner_quota_inodes, others.*, promised.*, s.used_bytes - own.grown_bytes as base_bytes,
        s.used_inodes - own.grown_inodes as base_inodes, own.promised_bytes as kept_bytes,
        own.promised_inodes as kept_inodes
    from meta.spaces s
    left join meta.leases own on own.space = s.space and own.session = $2
    left join lateral (
        select coalesce(sum(o.used_bytes), 0)::bigint as others_bytes,
            coalesce(sum(o.used_inodes), 0)::bigint as others_inodes
        from meta.spaces o where o.owner = s.owner and o.space <> s.space
    ) others on s.owner_quota_bytes + s.owner_quota_inodes > 0
    left join lateral (
        select count(*) as active,
            coalesce(sum(greatest(0, l.promised_bytes - l.grown_bytes)), 0)::bigint as reserved_bytes,
            coalesce(sum(greatest(0, l.promised_inodes - l.grown_inodes)), 0)::bigint as reserved_inodes,
            coalesce(sum(greatest(0, l.promised_bytes - l.grown_bytes)) filter (where l.space = s.space), 0)::bigint
                as here_bytes,
            coalesce(sum(greatest(0, l.promised_inodes - l.grown_inodes)) filter (where l.space = s.space), 0)::bigint
                as here_inodes
        from (select s.space union select o.space from meta.spaces o where o.owner = s.owner
            and s.owner_quota_bytes + s.owner_quota_inodes > 0) k
        join meta.leases l on l.space = k.space and l.session <> $2 and {EXPIRY} > clock_timestamp()
    ) promised on s.quota_bytes + s.quota_inodes + s.owner_quota_bytes + s.owner_quota_inodes > 0
    where s.space = $1
"""  # noqa: S608  # our own text
_PROMISE: Final = """
    update meta.leases set promised_bytes = $3, promised_inodes = $4 where space = $1 and session = $2
"""
_ATTRIBUTES: Final = "select bytes, before_bytes from meta.attribute_use where space = $1"


class Measure(NamedTuple):
    """One kind of quota (bytes or inodes) of a space. 0 means no limit."""

    used: int
    quota: int
    owner_quota: int
    others: int  # used by the owner's other spaces
    reserved: int  # promised to other mounts of the owner's spaces, beyond what is used
    here: int  # the part of ``reserved`` that belongs to other mounts of this space
    active: int  # how many other mounts there are
    kept: int  # promised to this mount until now
    share: int
    least: int

    @property
    def allowed(self) -> int:
        """How much the space may contain."""
        return allowed(self.quota, self.owner_quota, self.others)

    def promise(self, claim: int) -> int:
        """The new promise. It is at least the lower of the claim and the old promise. 0: there is no quota."""
        if not self.allowed:
            return 0
        free = self.allowed - self.used
        left = free - self.here
        if self.owner_quota:
            left = min(left, self.owner_quota - self.others - self.reserved - self.used)
        if self.active:
            # The mount may have filled its old promise with uncommitted bytes. So its share is added to that promise,
            # and is taken from the rest of the free quota.
            own = max(0, self.kept - max(1, self.used))
            left = min(left, own + max(self.least, min(self.share, (free - own) // (self.active + 1))))
            left = min(left, claim - self.used)
        return max(1, self.used + max(0, left), min(claim, self.kept))


class Told(NamedTuple):
    """The quota and the promise that a mount receives. A promise lets it add ``promised_bytes - used_bytes``."""

    seq: Seq
    used_bytes: int
    used_inodes: int
    allowed_bytes: int
    allowed_inodes: int
    promised_bytes: int = 0
    promised_inodes: int = 0


def allowed(quota: int, owner_quota: int, others: int) -> int:
    """How much a space may contain, given its quota and the use of its owner's other spaces. 0: no limit."""
    if not owner_quota:
        return quota
    return min(quota or owner_quota, max(1, owner_quota - others))


async def alone_of(connection: Connection, owner: UserId) -> None:
    """Lock the owner's quota until the transaction ends, because the share of each space depends on the others.

    Locks are taken in this order: a space's row, its owner's quota, a session lease.
    """
    await connection.execute(_ALONE, owner)


async def tell(connection: Connection, space: SpaceId) -> tuple[Told, UserId]:
    """The quota of the space without a promise, and its owner (0: there is no quota, so nothing has to be promised)."""
    row = await connection.fetchrow(_STANDING, space, NO_SESSION)
    assert row is not None
    return _told(row), UserId(row["owner"] if _is_limited(row) else 0)


async def promise(
    connection: Connection,
    space: SpaceId,
    session: SessionId,
    claims: tuple[int, int],
    *,
    keeps: bool,
    told: tuple[int, int] = (-1, -1),
) -> Told:
    """Store a new promise with the session's lease and return it. The owner's lock must be held.

    ``told`` is the use of the space that the mount knew when it made the claims; -1 stands for the present use.

    ``keeps`` is False for a new lease, to which nothing was promised before.
    """
    row = await connection.fetchrow(_STANDING, space, session)
    assert row is not None
    measures = _bytes(row), _inodes(row)
    if not keeps:
        measures = measures[0]._replace(kept=0), measures[1]._replace(kept=0)
    promised = [
        measure.promise(claim if known < 0 else claim - known + measure.used)
        for measure, claim, known in zip(measures, claims, told, strict=True)
    ]
    levels = promised[0] - row["base_bytes"], promised[1] - row["base_inodes"]
    await connection.execute(_PROMISE, space, session, *levels)
    return _told(row, *promised)


async def attribute_use(connection: Connection, space: SpaceId, quota_bytes: int) -> tuple[int, int]:
    """The size of a space's extended attributes now, and at the time when their limit was introduced.

    Without a quota there is no limit, and both are returned as 0.
    """
    row = await connection.fetchrow(_ATTRIBUTES, space) if quota_bytes else None
    return (row["bytes"], row["before_bytes"]) if row else (0, 0)


def _told(row: asyncpg.Record, *promised: int) -> Told:
    use = row["seq"], row["used_bytes"], row["used_inodes"]
    return Told(*use, _bytes(row).allowed, _inodes(row).allowed, *promised)


def _is_limited(row: asyncpg.Record) -> bool:
    return any(
        row[name] for name in ("quota_bytes", "quota_inodes", "owner_quota_bytes", "owner_quota_inodes")
    )


def _bytes(row: asyncpg.Record) -> Measure:
    return _measure(row, "bytes", SHARE_BYTES, LEAST_BYTES)


def _inodes(row: asyncpg.Record) -> Measure:
    return _measure(row, "inodes", SHARE_INODES, LEAST_INODES)


def _measure(row: asyncpg.Record, kind: str, share: int, least: int) -> Measure:
    return Measure(
        used=row[f"used_{kind}"],
        quota=row[f"quota_{kind}"],
        owner_quota=row[f"owner_quota_{kind}"],
        others=row[f"others_{kind}"] or 0,
        reserved=row[f"reserved_{kind}"] or 0,
        here=row[f"here_{kind}"] or 0,
        active=row["active"] or 0,
        kept=(row[f"kept_{kind}"] or 0) + (row[f"base_{kind}"] or 0),
        share=share,
        least=least,
    )
