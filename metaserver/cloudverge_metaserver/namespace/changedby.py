"""CHANGED_BY: what one device, or all of them, have changed since a time. ``cv undo`` needs it.

A mount reads the operations in pages, and works out the earlier states itself, so the number of operations has no
limit. For mounts of earlier releases, the metaserver works them out in its memory, and refuses what would not fit one
answer.
"""

from bisect import bisect_left, bisect_right
from collections.abc import Iterable, Sequence
from itertools import accumulate
from typing import Final

from msgspec.structs import replace

from cloudverge_auth.tokens import Identity
from cloudverge_host.caps import cap
from cloudverge_metaserver.access.admission import check_past
from cloudverge_metaserver.database.authors import Author, authors_of
from cloudverge_metaserver.database.database import Database
from cloudverge_metaserver.database.past import moment_now
from cloudverge_metaserver.database.places import places_of
from cloudverge_metaserver.database.rows import Connection, unpack_operation
from cloudverge_protocol.errors import Code, ProtocolFault, Refused
from cloudverge_protocol.ids import InodeId
from cloudverge_protocol.messages import ChangedBy, ChangedByReply
from cloudverge_protocol.operations import Operation
from cloudverge_protocol.touched import names_met
from cloudverge_protocol.undolog import UndoLog, edited_by

AT_ONCE: Final = cap(5_000, tiny=4)  # operations
PAGE_BYTES: Final = 2 * 1024 * 1024
OPERATIONS_MAX: Final = 1_000_000
KEYS_MAX: Final = 100_000
NAMES_BYTES_MAX: Final = 4 * 1024 * 1024  # so that the reply fits into one message
PLACES_MAX: Final = 5_000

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

Key = InodeId | tuple[InodeId, bytes]


class DeviceChanges:
    """The handler of CHANGED_BY."""

    def __init__(self, database: Database) -> None:
        self._database = database

    async def find(self, identity: Identity, message: ChangedBy) -> ChangedByReply:
        """The changes that the request asks for, or one page of them.

        Raises Refused: NOT_FOUND if the caller sees no earlier state, INVALID for an unknown device.
        """
        space = message.space
        check_past(identity, space)
        if message.places:
            async with self._database.connection() as connection:
                return ChangedByReply(0, 0.0, (), (), (), await places_of(connection, space, message.places))
        if not message.after:
            async with self._database.on_space(space) as connection:
                # Record the present state, so that this undo can be undone.
                await moment_now(connection, space)
        async with self._database.snapshot() as connection:
            authors = await authors_of(connection, space, identity.name)
            wanted = authors.called(message.device) if message.device else None
            pruned, now_s, is_logged, end = (await connection.fetch(_FEED, space, message.since_s))[0]
            caller = authors.label(identity.name, identity.device_name)
            exact = ChangedByReply(0, message.since_s, (), (), (), now_s=now_s, caller=caller)
            if message.after:
                if message.after < pruned:
                    raise _not_kept()
                return await _page(connection, message, message.after, wanted, replace(exact, end=end))
            moments = await connection.fetch(_MOMENTS, space, message.since_s, pruned)
            has_base = bool(moments) and moments[0]["at_s"] <= message.since_s
            # Undoing all devices back to a time before the space began is refused, because it would empty the space.
            if not (has_base or (moments and message.exact and (is_logged or (wanted and not pruned)))):
                raise _not_kept()
            after, numbers = (
                moments[0]["seq"] if has_base else pruned,
                tuple((row[0], row[1]) for row in moments),
            )
            if message.after is not None:
                return await _page(
                    connection, message, after, wanted, replace(exact, end=end, moments=numbers)
                )
            log = await _read(connection, message, after, wanted)
            shown = [*{parent for parent, _ in log.before}, *filter(log.is_edited, log.spans)]
            # Also send the paths of files that the undo may have to leave alone, for example because other devices
            # have changed or moved them since.
            shown += {*log.theirs, *log.moved, *log.before.values()} - {0, *shown}
            places = await places_of(connection, space, shown[:PLACES_MAX])
        if message.exact:
            return log.told_in(replace(exact, moment=moments[0]["number"], places=places), numbers)
        return _by_moments(
            ChangedByReply(moments[0]["number"], moments[0]["at_s"], (), (), (), places), log, numbers
        )


def _not_kept() -> Refused:
    return Refused(Code.NOT_FOUND, "no state of the space from that time is kept: choose a later time")


async def _operations(
    connection: Connection, message: ChangedBy, after: int, wanted: set[Author] | None
) -> list[tuple[int, bytes, bool]]:
    """The next operations, as in ``ChangedByReply.operations``."""
    rows = await connection.fetch(_OPLOG, message.space, after, AT_ONCE, message.since_s)
    return [
        (seq, op, is_later and (wanted is None or Author(*author) in wanted))
        for seq, op, is_later, *author in rows
    ]


async def _page(
    connection: Connection, message: ChangedBy, after: int, wanted: set[Author] | None, reply: ChangedByReply
) -> ChangedByReply:
    found = await _operations(connection, message, after, wanted)
    fitting = bisect_right(list(accumulate(len(op) for _, op, _ in found)), PAGE_BYTES)
    page = tuple(found[: max(1, fitting)])
    return replace(reply, operations=page, last=page[-1][0] if page else reply.end)


async def _read(
    connection: Connection, message: ChangedBy, after: int, wanted: set[Author] | None
) -> UndoLog:
    log, last = UndoLog(), after
    while found := await _operations(connection, message, last, wanted):
        for seq, op, is_undone in found:
            log.add(unpack_operation(op), seq, is_undone=is_undone)
        last = found[-1][0]
        keys = max(len(each) for each in (log.before, log.spans, log.created, log.ended_logs, log.blank_logs))
        if last > after + OPERATIONS_MAX or keys > KEYS_MAX:
            raise too_many()
    if sum(len(name) for _, name in (*log.before, *log.ended_logs)) > NAMES_BYTES_MAX:
        raise too_many()
    return log


def _by_moments(reply: ChangedByReply, log: UndoLog, moments: Sequence[tuple[int, int]]) -> ChangedByReply:
    """The reply for mounts of earlier releases, which look up each name in a moment.

    ``theirs`` lists the files that other devices have changed later, and these mounts leave them alone. So files are
    added to it if going back to a moment would lose changes that are not to be undone.
    """
    seqs, numbers = [seq for seq, _ in moments], log.moment_numbers(moments)
    names, spared = [], log.theirs | log.moved
    for name, ino in log.before.items():
        seq, number = moments[bisect_left(seqs, log.first[name]) - 1]
        if ino in log.spans and log.spans[ino][0] > seq:
            spared.add(ino)
        else:
            names.append((*name, number))
    edited = [ino for ino, number in numbers.items() if number and log.is_edited(ino)]
    inodes = tuple((ino, numbers[ino]) for ino in edited if ino not in log.theirs)
    return replace(reply, names=tuple(names), inodes=inodes, theirs=tuple(spared))


def too_many() -> ProtocolFault:
    """The error for a request whose changes do not fit one answer."""
    return ProtocolFault(
        Code.BAD_REQUEST, "too many changes at once: choose a later time, or upgrade this mount"
    )


def changed_by(op: Operation) -> Iterable[Key]:
    """The names that an operation changes, and the file if it changes its contents or attributes."""
    ino = edited_by(op)
    return (ino,) if ino else names_met(op)  # type: ignore[return-value]  # the same numbers
