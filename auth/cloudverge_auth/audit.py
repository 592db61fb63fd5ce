"""The log of rights: which user changed which right from which device, with one chain of hashes per space.

The transaction that makes a change also writes the log line, so neither exists without the other. The hash of each
line covers the line before it, and the end of each chain is stored separately. So lines that were changed, removed or
added are detected. An attacker who can write to the whole database can write a new chain. To detect this, store a
hash elsewhere; every listing contains them.

No line is ever removed. Instead, each user may add only so many (``loginrate.LINES_PER_USER``).

Appending locks the end of the chain until the transaction ends. So it comes last, after the locks of spaces.
"""

from datetime import datetime
from typing import Final

import asyncpg
import msgspec
from asyncpg.pool import PoolConnectionProxy

from cloudverge_auth import loginrate
from cloudverge_auth.tokens import INVALID_MESSAGE
from cloudverge_protocol.errors import Code, Denied, Refused
from cloudverge_protocol.ids import DeviceId, SpaceId, UserId
from cloudverge_wire.database import connection

ACCOUNTS: Final = SpaceId(0)  # the chain for changes of accounts
MAX_ENTRIES: Final = 1000


class Actor(msgspec.Struct, frozen=True):
    """The user and the device that make a change."""

    user: UserId
    user_name: str
    device: DeviceId
    device_name: str

    @property
    def sign_in(self) -> int:
        """The id of the sign-in (its *family*, see ``signins``) that asks for the change; 0: there is none."""
        return 0


OPERATOR: Final = Actor(UserId(0), "", DeviceId(0), "")


class Entry(msgspec.Struct, frozen=True):
    """One line of a log."""

    seq: int
    at: datetime
    user: str
    device: str
    action: str
    detail: str
    hash: str  # hex


class Log(msgspec.Struct, frozen=True):
    """A page of a log, newest first, and whether its lines are unchanged and complete."""

    entries: list[Entry]
    intact: bool


async def record(
    connected: PoolConnectionProxy,
    actor: Actor,
    space: SpaceId,
    action: str,
    detail: str,
    *,
    may_skip: bool = False,
) -> None:
    """Append to the log of ``space`` (ACCOUNTS: the log of accounts), as part of the open transaction.

    Raises Refused(BUSY) if the user has added too many such lines, unless ``may_skip``. Raises Denied if the device
    has been revoked, or its sign-in has ended.
    """
    # Check the sign-in again. It may have been revoked while the request waited for its body, or behind other requests.
    is_own_end = action.startswith(("device.", "signin."))
    if actor.device and not is_own_end and await connected.fetchval(_IS_REVOKED, actor.device, actor.sign_in):
        raise Denied(Code.UNAUTHORIZED, INVALID_MESSAGE)
    if actor.user and not await loginrate.affords(connected, loginrate.line_charges(actor.user, action)):
        if may_skip:
            return
        refusal = Refused(
            Code.BUSY, f"you have made too many changes of this kind ({action}): try again in 10 s"
        )
        refusal.retry_after_s = loginrate.LINES_PER_USER.interval_s
        raise refusal
    who = (actor.user, actor.user_name, actor.device, actor.device_name)
    await connected.execute(_APPEND, space, *who, action, detail)


async def read(pool: asyncpg.Pool, space: SpaceId, before: int, limit: int) -> Log:
    """Up to ``limit`` lines with numbers below ``before`` (0: the newest)."""
    limit = min(limit, MAX_ENTRIES)
    async with (
        connection(pool) as connected,
        connected.transaction(isolation="repeatable_read", readonly=True),
    ):
        rows = await connected.fetch(_PAGE, space, before, limit + 1)
        head = await connected.fetchrow(_HEAD, space)
    intact = all(row["intact"] for row in rows)
    if before and rows and rows[0]["seq"] == before:
        # This line was read only because its hash proves that the newest line of the page is unchanged.
        del rows[0]
    else:
        newest = (rows[0]["seq"], rows[0]["hash"]) if rows else None
        intact = intact and newest == (tuple(head) if head else None)
    return Log([msgspec.convert(dict(row), Entry) for row in rows[:limit]], intact)


async def count_broken(pool: asyncpg.Pool) -> int:
    """The number of lines, in all logs, that were changed or that do not follow the line before."""
    async with connection(pool) as connected:
        return int(await connected.fetchval(_BROKEN))


# A sign-in that this transaction has ended (ended_at = now()) does not count, or the change could not be logged.
_IS_REVOKED = """
select revoked_at is not null or exists (select from families where id = $2 and ended_at <> now())
from devices where id = $1
"""
_APPEND = """
with head as (
    insert into audit_heads as h (space_id, seq, at, hash)
    select $1, 1, t, audit_hash('', $1, 1, t, $2, $3, $4, $5, $6, $7) from clock_timestamp() t
    on conflict (space_id) do update set
        seq = h.seq + 1,
        at = excluded.at,
        hash = audit_hash(h.hash, $1, h.seq + 1, excluded.at, $2, $3, $4, $5, $6, $7)
    returning seq, at, hash
)
insert into audit (space_id, seq, at, user_id, user_name, device_id, device_name, action, detail, hash)
select $1::bigint, seq, at, $2::bigint, $3::text, $4::bigint, $5::text, $6::text, $7::text, hash from head
"""
_PAGE = """
with page as (
    select * from audit where space_id = $1 and ($2::bigint = 0 or seq <= $2) order by seq desc limit $3 + 1
), chain as (
    select *, lag(seq, 1, 0) over w as seq_before, lag(hash, 1, '') over w as hash_before
    from page window w as (order by seq)
)
select seq, at, user_name as user, device_name as device, action, detail, encode(hash, 'hex') as hash,
    seq = seq_before + 1 and hash = audit_hash(
        hash_before, space_id, seq, at, user_id, user_name, device_id, device_name, action, detail
    ) as intact
from chain order by seq desc limit $3
"""
_BROKEN = """
with chain as (
    select *, lag(seq, 1, 0) over w as seq_before, lag(hash, 1, '') over w as hash_before
    from audit window w as (partition by space_id order by seq)
), ends as (select space_id, max(seq) as seq from audit group by space_id)
select (select count(*) from chain where seq <> seq_before + 1 or hash <> audit_hash(
        hash_before, space_id, seq, at, user_id, user_name, device_id, device_name, action, detail
    )) + (select count(*) from audit_heads h left join ends e using (space_id) where h.seq is distinct from e.seq)
"""
_HEAD = "select seq, encode(hash, 'hex') as hash from audit_heads where space_id = $1"
