"""CHANGED_BY: what one device, or all of them, have changed since a time. ``cv undo`` needs it.

A mount reads the operations in pages, and works out the earlier states itself, so the number of operations has no
limit.
"""

from bisect import bisect_right
from itertools import accumulate
from typing import Final

import asyncpg

from cloudverge_auth.tokens import Identity
from cloudverge_host.caps import cap
from cloudverge_metaserver.access.admission import check_past
from cloudverge_metaserver.database.authors import Author, authors_of
from cloudverge_metaserver.database.database import Database
from cloudverge_metaserver.database.past import moment_now
from cloudverge_metaserver.database.places import places_of
from cloudverge_metaserver.database.rows import Connection
from cloudverge_protocol.errors import Code, Refused
from cloudverge_protocol.messages import ChangedBy, ChangedByReply

AT_ONCE: Final = cap(5_000, tiny=4)  # operations
PAGE_BYTES: Final = 2 * 1024 * 1024

_MOMENTS: Final = """
    select seq, number, extract(epoch from meta.date_of(at))::float8 as at_s from meta.moments
    where space = $1 and seq >= $3 and seq >= coalesce((
        select max(seq) from meta.moments where space = $1 and meta.date_of(at) <= to_timestamp($2::float8)
    ), 0) order by seq
"""
_OPLOG: Final = """
    select o.seq, o.op, meta.date_of(o.at) > to_timestamp($4::float8),
        a.user_name, a.device, a.device_name, a.is_former
    from meta.oplog o
    left join lateral (select * from meta.authors where incarnation = o.incarnation offset 0) a on true
    where o.space = $1 and o.seq > $2 order by o.seq limit $3
"""
_FEED: Final = """
    select feed_from - 1, extract(epoch from meta.date_of(clock_timestamp()))::float8, exists (
        select from meta.oplog
        where space = $1 and seq = s.feed_from and meta.date_of(at) <= to_timestamp($2::float8)
    ), seq from meta.spaces s where space = $1
"""


class DeviceChanges:
    """The handler of CHANGED_BY."""

    def __init__(self, database: Database) -> None:
        self._database = database

    async def find(self, identity: Identity, message: ChangedBy) -> ChangedByReply:
        """One page of the changes, or the paths that the request asks for.

        Raises Refused: NOT_FOUND if the caller sees no earlier state, INVALID for an unknown device.
        """
        space = message.space
        check_past(identity, space)
        if message.places:
            async with self._database.connection() as connection:
                return ChangedByReply(places=await places_of(connection, space, message.places))
        if not message.after:
            async with self._database.on_space(space) as connection:
                # Record the present state, so that this undo can be undone.
                await moment_now(connection, space)
        async with self._database.snapshot() as connection:
            authors = await authors_of(connection, space, identity.name)
            wanted = authors.called(message.device) if message.device else None
            pruned, now_s, is_logged, end = (await connection.fetch(_FEED, space, message.since_s))[0]
            after, moments = message.after, list[asyncpg.Record]()
            if not after:
                moments = await connection.fetch(_MOMENTS, space, message.since_s, pruned)
                has_base = bool(moments) and moments[0]["at_s"] <= message.since_s
                # Undoing all devices back to a time before the space began is refused, because it would empty it.
                if not (has_base or (moments and (is_logged or (wanted and not pruned)))):
                    raise _not_kept()
                after = moments[0]["seq"] if has_base else pruned
            if after < pruned:
                raise _not_kept()
            page = await _page(connection, message, after, wanted)
        return ChangedByReply(
            operations=page,
            last=page[-1][0] if page else end,
            end=end,
            moments=tuple((row["seq"], row["number"]) for row in moments),
            now_s=now_s,
            caller=authors.label(identity.name, identity.device_name),
        )


def _not_kept() -> Refused:
    return Refused(Code.NOT_FOUND, "no state of the space from that time is kept: choose a later time")


async def _page(
    connection: Connection, message: ChangedBy, after: int, wanted: set[Author] | None
) -> tuple[tuple[int, bytes, bool], ...]:
    """The next operations, as in ``ChangedByReply.operations``."""
    rows = await connection.fetch(_OPLOG, message.space, after, AT_ONCE, message.since_s)
    fitting = bisect_right(list(accumulate(len(row["op"]) for row in rows)), PAGE_BYTES)
    return tuple(
        (seq, op, is_later and (wanted is None or Author(*author) in wanted))
        for seq, op, is_later, *author in rows[: max(1, fitting)]
    )
