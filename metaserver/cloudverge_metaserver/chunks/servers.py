"""The list of chunkservers: their registration and heartbeats, whether they run, and how much free space they have.

The metaserver must notice a dead server, so that its replicas are made anew. But it must not copy a whole disk because
a server has restarted, or because the metaserver itself was away. So a server is in one of these states:
- *up*: it sends a heartbeat every 3 s.
- *silent*: it has missed three heartbeats. It gets no new chunks, but its replicas still count.
- *lost*: it has been silent for ``lost_after_s``. Repair makes its replicas anew on other servers.
- *unknown*: this metaserver has just started or regained its database, and has not heard the server since.

A heartbeat makes the server up again. Silence counts only for the time in which the metaserver has been running and has
reached its database without a break (``steady_s``). Independently of this, the operator can *drain* a server, which
moves its chunks to others, and then remove it (``serverremoval``).

For example, the storage node in Ann's basement loses power at 12:00. After 10 s it is silent, and new chunks go to
other servers. At 12:05 it is lost, and repair begins. Had the metaserver restarted at 12:04, it would wait until 12:09.

A server is identified by its uuid. It keeps its id when it registers again, after a restart or with another address.
Its *receipt key*, the secret with which it signs receipts, is stored at its first registration and never given out. It
proves that later registrations and heartbeats come from the same server. The server's token cannot prove this, because
servers can share a token, and an attacker on one of them must not take the place of another.

A server is *admitted* once this metaserver has checked that the server's chunks belong to this database. Until then
nothing is deleted there (I15).
"""

import math
import time
from collections.abc import Callable, Sequence
from contextlib import nullcontext
from dataclasses import astuple, dataclass, replace
from hashlib import sha256
from typing import Final

import asyncpg
import structlog

from cloudverge_metaserver.access.freespace import BUCKET_HAS_ROOM, Room, shares
from cloudverge_metaserver.activity import Activity
from cloudverge_metaserver.chunks.durability import ReplicaState
from cloudverge_metaserver.chunks.idleservers import IdleServers
from cloudverge_metaserver.chunks.placement import ServerState
from cloudverge_metaserver.chunks.shortage import Disk, Shortage, disks_of, shortage_of
from cloudverge_metaserver.database.database import Database
from cloudverge_metaserver.database.rows import Connection
from cloudverge_metaserver.database.witnesses import HAS_WITNESS
from cloudverge_protocol.errors import Code, Denied, ProtocolFault, Refused
from cloudverge_protocol.ids import CHUNK_BYTES, ServerId
from cloudverge_protocol.receipts import KEY_BYTES, heartbeat_is_genuine
from cloudverge_wire.jointoken import INVALID_MESSAGE, may_be_at

HEARTBEAT_S: Final = 3.0
MISSED: Final = 3
HEARD_AFTER_S: Final = 2 * HEARTBEAT_S  # Within this time, every running server has sent a heartbeat.
SILENT_AFTER_S: Final = MISSED * HEARTBEAT_S + 1.0
LOST_AFTER_S: Final = 300.0  # a server that was restarted or updated comes back sooner
# How long ``recent`` may use the last reading of all servers. Background jobs renew it sooner, unless the cluster is
# quiet.
RECENT_S: Final = 10.0
# A heartbeat counts as unchanged if its free space differs by less than this share, because other programs change that
# all the time.
FREE_NOISE: Final = 0.01
_log = structlog.get_logger("cloudverge.metaserver")
_NOT_REGISTERED: Final = "this chunkserver is not registered: register it first"
_REGISTER: Final = """
    insert into meta.servers as s (uuid, host, frame_port, http_url, rack, receipt_key, capacity_bytes, free_bytes,
        node, folder, bucket)
    values ($1, $2, $3, $4, $5, $6, $7, $8, $9, $10, $11)
    on conflict (uuid) do update set host = excluded.host, frame_port = excluded.frame_port,
        http_url = excluded.http_url, rack = excluded.rack, capacity_bytes = excluded.capacity_bytes,
        free_bytes = excluded.free_bytes, last_seen = clock_timestamp(), node = excluded.node,
        draining = s.draining and s.removed_at is null, removed_at = null, folder = excluded.folder,
        bucket_owner = '', bucket_trouble = '', last_stored = null
    where s.receipt_key = excluded.receipt_key and s.bucket is not distinct from excluded.bucket
    returning server
"""
_REMOVED: Final = """
    select exists (select from meta.removed_nodes where node = $2)
        or exists (select from meta.servers where uuid = $1 and removed_at is not null and $2 = '')
"""
ONE_AT_A_TIME: Final = "select pg_advisory_xact_lock(hashtext('cloudverge registration'))"
# Revoke the former token of a storage node that joins again. Otherwise the machine could still use that token after its
# server is removed, because a removal revokes only the present one.
_END_FORMER_NODE: Final = """
    insert into meta.removed_nodes (node)
    select node from meta.servers where uuid = $1 and receipt_key = $3 and node not in ('', $2) on conflict do nothing
"""
_HAS_ANOTHER: Final = """
    select $2 <> '' and exists (select from meta.servers where node = $2 and uuid <> $1 and removed_at is null)
        and not exists (select from meta.servers where node = $2 and uuid = $1 and removed_at is null)
"""
# Registers a gateway on the cluster's own machine. It has the bucket's key from the cluster's folder ``secrets``. So
# its proof of having that key ($2) is stored unchecked, even if the database was restored from before the bucket was
# added. If the gateway has a new uuid because its data folder was made anew, its old row is deleted: a gateway has no
# contents to lose.
_OWN_GATEWAY: Final = """
    with former as (
        delete from meta.servers where bucket is not null and node = '' and folder = $3 and folder <> '' and uuid <> $4
    ) insert into meta.buckets (bucket, proof) values ($1, $2) on conflict (bucket) do update set proof = $2
"""
_HAS_KEY: Final = "select exists (select from meta.buckets where bucket = $1 and proof = $2)"
_MAY_LEAVE: Final = f"select exists (select from meta.buckets b where {BUCKET_HAS_ROOM})"  # noqa: S608
# A heartbeat need not survive a crash of PostgreSQL, because the next one follows in seconds. So it waits for no disk.
_BEAT: Final = """
    update meta.servers set free_bytes = $2, capacity_bytes = $3, open_bytes = $4, chunks = $5, "full" = $6,
        disk = $7, disk_free_bytes = $8, stored_bytes = $9, bucket_owner = $10, bucket_trouble = $11,
        last_seen = case when $12 then 'infinity' else clock_timestamp() end,
        last_stored = case when $12 then clock_timestamp() end
    where server = $1 and removed_at is null and set_config('synchronous_commit', 'off', true) = 'off'
    returning server
"""
_SNAPSHOT: Final = f"""
    select s.server, s.uuid, s.host, s.frame_port, s.http_url, s.rack, s.free_bytes, s.capacity_bytes, s.chunks,
        s."full", s.draining, s.open_bytes, s.disk, s.disk_free_bytes, s.stored_bytes, s.folder,
        s.bucket, s.bucket_owner, s.bucket_trouble,
        s.bucket is not null and s.bucket_owner = (select history from public.cluster)
            and not {HAS_WITNESS} as owns_bucket,
        extract(epoch from clock_timestamp() - nullif(s.last_seen, 'infinity'))::float8 as unheard_s,
        o.chunks as open_chunks, o.promised
    from meta.servers s cross join lateral (
        select count(*) as chunks,
            coalesce(sum(c.limit_bytes) filter (where c.created_at > least(s.last_seen, s.last_stored)), 0)::bigint
                as promised
        from meta.replicas r join meta.chunks c on c.chunk = r.chunk
        where r.server + 0 = s.server and r.state = {ReplicaState.OPEN}
    ) o where s.removed_at is null {{}} order by s.server
"""  # noqa: S608  # our own text
_OF_ALL: Final = _SNAPSHOT.format("and s.bucket is null")
_OF_SOME: Final = _SNAPSHOT.format("and s.server = any($1::bigint[])")
_OF_GATEWAYS: Final = _SNAPSHOT.format("and s.bucket is not null")


def is_silent(unheard_s: float, steady_s: float) -> bool:
    """Whether a server has missed too many heartbeats.

    ``unheard_s``: the time since its last heartbeat. ``steady_s``: for how long this metaserver could have heard it.
    """
    return min(unheard_s, steady_s) > SILENT_AFTER_S


def is_lost(unheard_s: float, steady_s: float, after_s: float = LOST_AFTER_S) -> bool:
    """Whether the replicas of a server count as lost. If it returns, those not yet replaced are used again."""
    return min(unheard_s, steady_s) > after_s


@dataclass(frozen=True, slots=True)
class Registration:
    """The data that a chunkserver sends when it registers."""

    uuid: str
    host: str
    frame_port: int
    http_url: str
    rack: str
    receipt_key: bytes
    capacity_bytes: int
    free_bytes: int
    node: str = ""  # the storage node whose token it used; empty: the cluster's own token
    folder: str = ""
    bucket: str | None = None  # of a gateway
    bucket_proof: str = ""


@dataclass(frozen=True, slots=True)
class Heartbeat:
    """The data that a chunkserver sends every few seconds, in the order of ``_BEAT``."""

    free_bytes: int
    capacity_bytes: int
    open_bytes: int
    chunks: int
    full: bool
    disk: str = ""
    disk_free_bytes: int = 0
    stored_bytes: int = 0
    bucket_owner: str = ""
    bucket_trouble: str = ""

    def is_like(self, other: Heartbeat) -> bool:
        """Whether two heartbeats are equal, except for a small change of the free space."""
        free = ("free_bytes", "disk_free_bytes")
        theirs = {name: getattr(other, name) for name in free}
        is_near = all(math.isclose(getattr(self, name), theirs[name], rel_tol=FREE_NOISE) for name in free)
        return is_near and other == replace(self, **theirs)


@dataclass(frozen=True, slots=True)
class ServerRow:
    """A chunkserver, for users and for planners."""

    state: ServerState
    uuid: str
    http_url: str
    capacity_bytes: int
    chunks: int
    unheard_s: float
    lost: bool
    stored_bytes: int  # the disk space that its chunks use
    is_known: bool = True  # False if the metaserver has just started, and has not heard this server yet.
    folder: str = ""
    clock_ahead_s: float = 0.0
    bucket: str = ""  # This and the following fields are set only for gateways.
    reaches_bucket: bool = False
    owns_bucket: bool = False  # this database may change the bucket
    trouble: str = ""

    @property
    def label(self) -> str:
        """Its name in messages, as ``cv nodes`` has it."""
        address = f"{self.state.host}:{self.state.port}"
        return f"storage node {self.state.server} ({self.folder or address})"


class Servers:
    """The list of chunkservers in the database. ``copies``: the number of servers that new contents need."""

    def __init__(
        self,
        database: Database,
        lost_after_s: float,
        copies_changed: Callable[[], None],
        copies: int = 1,
        activity: Activity | None = None,
    ) -> None:
        self._activity = activity or Activity()
        self.idle = IdleServers(database)
        # For each server, the last heartbeat that reported a change, and so counted as activity of the cluster.
        self._noted: dict[ServerId, Heartbeat] = {}
        self._database, self._lost_after_s, self.copies = database, lost_after_s, copies
        self._freed_at_s = -HEARD_AFTER_S
        self._receipt_keys: dict[ServerId, bytes] = {}  # they never change
        # The admitted servers, each with how far its clock is ahead of ours.
        self._clocks: dict[ServerId, float] = {}
        # The servers that have sent this process a heartbeat since they registered.
        self._beating: set[ServerId] = set()
        self._recent: tuple[float, Sequence[ServerState]] = (0.0, ())
        # Call this when the wanted number of copies, or the places of copies, have changed.
        self.copies_changed = copies_changed

    def admit(self, server: ServerId, clock_ahead_s: float = 0.0) -> None:
        """Note that a server has reported, and that its chunks are known to belong to this database."""
        self._clocks[server] = clock_ahead_s

    def is_admitted(self, server: ServerId) -> bool:
        """Whether a server has been admitted since this metaserver started."""
        return server in self._clocks

    def receipt_key(self, server: ServerId) -> bytes:
        """The key of a server whose heartbeat has been checked."""
        return self._receipt_keys[server]

    async def register(self, said: Registration) -> ServerId:
        """Register a server, or register it again; returns its id.

        Raises Denied(FORBIDDEN) if the uuid belongs to a server with another receipt key, if the server was removed
        and has no new credentials, or if these credentials are for another host or already have a server.
        """
        if not may_be_at(said.node, said.host):
            raise Denied(
                Code.FORBIDDEN,
                f"this storage node did not join with the address {said.host}: get a new code with cv add-node",
            )
        if len(said.receipt_key) != KEY_BYTES:
            raise ProtocolFault(Code.BAD_REQUEST, f"a receipt key has {KEY_BYTES} bytes")
        async with self._database.transaction() as connection:
            await connection.execute(ONE_AT_A_TIME)
            await _admit_node(connection, said)
            await _admit_gateway(connection, said)
            await connection.execute(_END_FORMER_NODE, said.uuid, said.node, said.receipt_key)
            server = await connection.fetchval(
                _REGISTER,
                said.uuid,
                said.host,
                said.frame_port,
                said.http_url,
                said.rack,
                said.receipt_key,
                said.capacity_bytes,
                said.free_bytes,
                said.node,
                said.folder,
                said.bucket,
            )
        if server is None:
            _log.warning("a server claims another's place", uuid=said.uuid, host=said.host)
            raise Denied(
                Code.FORBIDDEN, "a chunkserver with this uuid is registered under another receipt key"
            )
        self._beating.discard(server)
        self.idle.end(server)
        self._recent = (0.0, ())
        return ServerId(server)

    async def check_heartbeat(self, server: ServerId, body: bytes, proof: str) -> None:
        """Raise Denied(FORBIDDEN) unless ``server`` sent this heartbeat, Refused(NOT_FOUND) if it is unknown."""
        key = self._receipt_keys.get(server)
        if key is None:
            async with self._database.connection() as connection:
                key = await connection.fetchval(
                    "select receipt_key from meta.servers where server = $1 and removed_at is null", server
                )
            if key is None:
                raise Refused(Code.NOT_FOUND, _NOT_REGISTERED)
            self._receipt_keys[server] = key
        if not heartbeat_is_genuine(key, server, body, proof):
            _log.warning("a heartbeat is not from its server", server=server)
            raise Denied(Code.FORBIDDEN, "this heartbeat is not proven to be from its server")

    async def check_node(self, node: str) -> None:
        """Raise Denied(UNAUTHORIZED) if the token of this storage node has been revoked."""
        async with self._database.connection() as connection:
            if await connection.fetchval(_REMOVED, "", node):
                raise Denied(Code.UNAUTHORIZED, INVALID_MESSAGE)

    async def beat(self, server: ServerId, said: Heartbeat) -> None:
        """Record a heartbeat; raises Refused(NOT_FOUND) for a server that has never registered."""
        has_news = server not in self._noted or not said.is_like(self._noted[server])
        is_idle = self._activity.is_quiet and not has_news
        if is_idle and self.idle.hear(server):
            return
        self.idle.end(server)
        async with (
            self.idle.beginning(server) if is_idle else nullcontext(),
            self._database.connection() as connection,
        ):
            if await connection.fetchval(_BEAT, server, *astuple(said), is_idle) is None:
                raise Refused(Code.NOT_FOUND, _NOT_REGISTERED)
        self._beating.add(server)
        if has_news:
            self._noted[server] = said
            self._activity.note()

    async def all(self) -> list[ServerRow]:
        """Every server with a disk."""
        async with self._database.connection() as connection:
            return await self.snapshot(connection)

    async def gateways(self) -> list[ServerRow]:
        """Every server with a bucket."""
        async with self._database.connection() as connection:
            return await self.read_gateways(connection)

    async def read_gateways(self, connection: Connection) -> list[ServerRow]:
        """Every server with a bucket, read through this connection."""
        return self._rows(await connection.fetch(_OF_GATEWAYS))

    async def with_gateways(self) -> list[ServerRow]:
        """Every server from which mounts read."""
        return [*await self.all(), *await self.gateways()]

    def lost_in_s(self, row: ServerRow) -> float:
        """The time until a server that stays silent counts as lost."""
        steady_s = time.monotonic() - self._database.steady_since_s
        return max(0.0, self._lost_after_s - min(row.unheard_s, steady_s))

    async def is_tight(self) -> bool:
        """Whether one of the servers is getting full. Then unused space is freed sooner."""
        return any(disk.is_tight for disk in _disks(await self.all()))

    async def shortage(self) -> Shortage | None:
        """Describe the lack of free space for new contents; None if there is enough.

        One full server among many, which may belong to somebody else, causes no shortage. Servers that are away do not
        count as full. And there is no shortage while a bucket has free space, even if that bucket is away.
        """
        disks = _disks(rows := await self.all())
        if not any(disk.is_low for disk in disks):
            return None
        async with self._database.connection() as connection:
            if await connection.fetchval(_MAY_LEAVE):
                return None
        # Assume that each silent server has space for one copy. Do not assume that of a lost server: it may never
        # return, and the others would stay full for ever.
        away = sum(row.state.silent and not row.lost for row in rows)
        return shortage_of(disks, *(max(0, copies - away) for copies in await self._copy_counts()))

    async def is_full(self) -> bool:
        """Whether so many servers are full that new contents will soon have no place."""
        shortage = await self.shortage()
        return shortage is not None and shortage.lacking_bytes > 0

    async def most_copies(self) -> int:
        """The most copies that a space keeps."""
        return max(await self._copy_counts())

    async def _copy_counts(self) -> list[int]:
        async with self._database.connection() as connection:
            rows = await connection.fetch("select distinct replicas from meta.spaces")
        return [self.copies, *(row["replicas"] for row in rows)]

    def space_was_freed(self) -> None:
        """Note that a server has freed space that its heartbeats have not reported yet."""
        self._freed_at_s = time.monotonic()

    def will_report_more(self) -> bool:
        """Whether space was freed so recently that the heartbeats may not have reported it yet."""
        return time.monotonic() < self._freed_at_s + HEARD_AFTER_S

    async def snapshot(self, connection: Connection) -> list[ServerRow]:
        """All servers, read through this connection."""
        rows = self._rows(await connection.fetch(_OF_ALL))
        self._recent = time.monotonic(), [row.state for row in rows]
        return rows

    def recent(self) -> Sequence[ServerState]:
        """All servers as they were read in the last ``RECENT_S``; empty if they were not read in that time."""
        at_s, states = self._recent
        return states if time.monotonic() < at_s + RECENT_S else ()

    async def reread(self, connection: Connection, some: Sequence[ServerState]) -> list[ServerState]:
        """Read the present state of some servers from ``recent``.

        The other servers on their disks are read, too, because their open chunks reduce the shared free space.
        """
        wanted, disks = {each.server for each in some}, {each.disk for each in some} - {""}
        sharing = {each.server for each in self._recent[1] if each.disk in disks}
        rows = self._rows(await connection.fetch(_OF_SOME, list(wanted | sharing)))
        return [row.state for row in rows if row.state.server in wanted]

    def _rows(self, records: Sequence[asyncpg.Record]) -> list[ServerRow]:
        steady_s = time.monotonic() - self._database.steady_since_s
        free = shares([_room(record, self._unheard_s(record), steady_s) for record in records])
        return [
            self._row(record, steady_s, free_bytes) for record, free_bytes in zip(records, free, strict=True)
        ]

    def _unheard_s(self, record: asyncpg.Record) -> float:
        stored_s: float | None = record["unheard_s"]
        return self.idle.unheard_s(record["server"]) if stored_s is None else stored_s

    def _row(self, record: asyncpg.Record, steady_s: float, free_bytes: int) -> ServerRow:
        unheard_s = self._unheard_s(record)
        silent = is_silent(unheard_s, steady_s)
        state = ServerState(
            ServerId(record["server"]),
            record["host"],
            record["frame_port"],
            record["rack"],
            free_bytes,
            record["open_chunks"],
            record["full"],
            record["draining"],
            silent,
            record["disk"],
            bool(record["disk"]) and (silent or record["server"] not in self._beating),
            record["full"] and record["disk_free_bytes"] - record["open_bytes"] >= CHUNK_BYTES,
        )
        lost = is_lost(unheard_s, steady_s, self._lost_after_s)
        if silent:
            self._noted.pop(state.server, None)  # its next heartbeat must count as activity
            if not lost:
                self._activity.note()  # keep the jobs at full pace, so that repair begins on time
        return ServerRow(
            state,
            record["uuid"],
            record["http_url"],
            record["capacity_bytes"],
            record["chunks"],
            unheard_s,
            lost,
            record["stored_bytes"],
            state.silent or unheard_s <= steady_s,
            record["folder"],
            self._clocks.get(state.server, 0.0),
            record["bucket"] or "",
            bool(record["bucket_owner"]) and not record["bucket_trouble"],
            record["owns_bucket"],
            record["bucket_trouble"],
        )


async def _admit_node(connection: Connection, said: Registration) -> None:
    """Refuse a storage node that was removed, or that has a server already."""
    if await connection.fetchval(_REMOVED, said.uuid, said.node):
        raise Denied(
            Code.FORBIDDEN,
            "this storage node was removed from the cluster: to add it again, run cv add-node there",
        )
    if await connection.fetchval(_HAS_ANOTHER, said.uuid, said.node):
        raise Denied(
            Code.FORBIDDEN,
            "this storage node already has another data folder: get a new code with cv add-node",
        )


async def _admit_gateway(connection: Connection, said: Registration) -> None:
    """Refuse a storage node that claims to be a gateway, but cannot prove that it has the bucket's key.

    Replicas are deleted when a gateway reports that the bucket has their chunk, so a false one could destroy data.
    """
    if said.bucket is None:
        return
    proof = sha256(said.bucket_proof.encode()).hexdigest()
    if not said.node:
        await connection.execute(_OWN_GATEWAY, said.bucket, proof, said.folder, said.uuid)
    elif not await connection.fetchval(_HAS_KEY, said.bucket, proof):
        raise Denied(
            Code.FORBIDDEN,
            f"this cluster has no bucket {said.bucket} with this key: cv add-node --gateway NAME names the right file",
        )


def _room(record: asyncpg.Record, unheard_s: float, steady_s: float) -> Room:
    """The free space of a server. The open chunks of a silent server do not reduce that of others on its disk."""
    promised = record["promised"]
    return Room(
        max(0, record["free_bytes"] - promised),
        record["open_bytes"] + promised,
        "" if is_silent(unheard_s, steady_s) else record["disk"],
        record["disk_free_bytes"],
    )


def _disks(rows: Sequence[ServerRow]) -> list[Disk]:
    """The disks of the servers that answer."""
    return disks_of([(row.state, row.capacity_bytes) for row in rows])
