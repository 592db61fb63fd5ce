"""FEED: the changes of a space since a seq, from its oplog, for the whole space or for one folder.

A reply always fits into one message; the mount asks again for the rest. The reply is RESYNC, and the mount must load
the namespace again, if the oplog does not go back far enough, if a confined session cannot get a complete answer, and
if a caller who may not see the history (a guest, or a member who may only read) asks for changes of more than a minute
ago.
"""

from typing import Final

from cloudverge_auth.tokens import Identity
from cloudverge_host.caps import cap
from cloudverge_metaserver.access.admission import check_space, no_space
from cloudverge_metaserver.access.subtree import inside
from cloudverge_metaserver.access.subtreenumbers import Scope
from cloudverge_metaserver.database.database import Database
from cloudverge_metaserver.database.rows import Connection, unpack_operation
from cloudverge_metaserver.namespace.feedfilter import Resync, filtered, inodes_in
from cloudverge_protocol.errors import Code, ProtocolFault
from cloudverge_protocol.ids import ChunkId, EntryNumber, Incarnation, Seq, SessionId
from cloudverge_protocol.messages import Feed, FeedReply
from cloudverge_protocol.operations import ChunkDone, Forget, LogEntry, Operation

PRESENT_S: Final = 60.0  # older changes are told only to callers who may see the history
FEED_MAX: Final = 10_000  # entries that are examined for a guest
PAGE_MAX: Final = cap(FEED_MAX, tiny=5)
FEED_BYTES: Final = 4 * 1024 * 1024
SILENCE: Final = ChunkDone(ChunkId(0))  # an operation without effect, which only advances the mount's seq

_FEED_STATE: Final = "select seq, feed_from from meta.spaces where space = $1"
_IS_PAST: Final = """
    select at < clock_timestamp() - $3::float8 * interval '1 s' from meta.oplog
    where space = $1 and seq > $2 order by seq limit 1
"""
_FEED: Final = """
    select seq, session, incarnation, number, op from meta.oplog
    where space = $1 and seq > $2 order by seq limit $3
"""


class Feeding:
    """The handler of FEED."""

    def __init__(self, database: Database) -> None:
        self._database = database

    async def feed(self, identity: Identity, message: Feed) -> FeedReply:
        """The oplog after a seq; raises ProtocolFault(RESYNC) if it does not go back that far.

        A confined session sees the changes in its folder, with its own inode numbers.
        """
        check_space(identity, message.space)
        limit = max(1, min(message.limit, PAGE_MAX))
        async with self._database.snapshot() as connection:
            state = await connection.fetchrow(_FEED_STATE, message.space)
            if state is None:
                raise no_space()
            if not state["feed_from"] - 1 <= message.since <= state["seq"]:
                raise resync(message.since)
            if not identity.sees_past and await connection.fetchval(
                _IS_PAST, message.space, message.since, PRESENT_S
            ):
                raise resync(message.since)
            seq = Seq(state["seq"])
            entries = await _history(connection, message, FEED_MAX if identity.is_confined else limit)
            if identity.is_confined:
                return await _feed_within(connection, identity, message.since, seq, entries, limit)
        return FeedReply(seq, tuple(entries))


async def _history(connection: Connection, message: Feed, limit: int) -> list[LogEntry]:
    """The entries after a seq, as many as fit a reply."""
    entries: list[LogEntry] = []
    size = 0
    for seq, session, incarnation, number, op in await connection.fetch(
        _FEED, message.space, message.since, limit
    ):
        size += len(op) + 40
        if entries and size > FEED_BYTES:
            break
        entries.append(
            LogEntry(seq, SessionId(session), Incarnation(incarnation), number, _told(unpack_operation(op)))
        )
    return entries


def _told(op: Operation) -> Operation:
    """The operation as mounts get it.

    ``Forget`` is only for the audit log, and changes no present file. A mount would take it for another device's change
    of its inode, which conflicts with unsent changes.
    """
    return SILENCE if isinstance(op, Forget) else op


async def _feed_within(
    connection: Connection, identity: Identity, since: Seq, seq: Seq, entries: list[LogEntry], limit: int
) -> FeedReply:
    """The part of the first ``limit`` entries that a confined session may see. If the last entries are hidden, an entry
    without effect stands for them, so that the mount's seq advances.

    All entries until now are examined, whatever the limit. Whether an inode is inside is only known for the current
    state. If a later entry that moves a folder into the grant were not examined, the session would see the changes that
    were made in that folder while it was outside. If there are too many entries, the answer is RESYNC.
    """
    if entries and entries[-1].seq < seq:
        raise resync(since)
    try:
        found = await inside(connection, identity.space, identity.root, inodes_in(entries))
    except ProtocolFault:  # too many hard links to check, and the mount cannot ask for fewer
        raise resync(since) from None
    try:
        shown = filtered(entries, found, Scope(identity.root))
    except Resync:
        raise resync(since) from None
    page = entries[:limit]
    shown = [entry for entry in shown if entry.seq <= page[-1].seq]
    if page and (not shown or shown[-1].seq < page[-1].seq):
        shown.append(LogEntry(page[-1].seq, SessionId(0), Incarnation(0), EntryNumber(0), SILENCE))
    return FeedReply(seq, tuple(shown))


def resync(since: Seq) -> ProtocolFault:
    """The answer if the feed cannot describe all changes since then."""
    return ProtocolFault(Code.RESYNC, f"the history after {since} cannot be told: read the namespace anew")
