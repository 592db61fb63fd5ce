"""Finds chunks whose replicas are not where they should be, although none is damaged or on a lost server.

They are on fewer machines or disks than possible, because they were written before one was added or while it was away.
Or there are too few or too many: the space's number of copies was changed, a restore from a backup wrote fewer, or a
server has returned after its replicas were replaced. Or none of their servers answers, and ``movedcopies`` may find
copies that the database does not list.

So after the start, whenever the servers change, and every day, all chunks are looked at, a part at a time. Only sealed
chunks can be copied, so those that are still written are sealed.
"""

import math
import time
from collections.abc import Collection, Iterable, Mapping
from functools import cache
from itertools import islice
from typing import Final

import structlog

from cloudverge_metaserver.chunks.durability import ChunkState, ReplicaState
from cloudverge_metaserver.chunks.objects import NEEDS_NO_REPLICAS
from cloudverge_metaserver.chunks.placement import ServerState
from cloudverge_metaserver.chunks.seal import Sealer
from cloudverge_metaserver.database.database import Database
from cloudverge_metaserver.upkeep.repairs.repairplan import further_places
from cloudverge_protocol.errors import CloudVergeError
from cloudverge_protocol.ids import ChunkId, ServerId, SpaceId

_log = structlog.get_logger("cloudverge.metaserver")

LOOK_AT: Final = 2000
EVERY_S: Final = 24 * 3600.0
# The most chunks with enough copies that one pass of repair gets. This is small, so that a chunk that loses a copy
# meanwhile waits only some seconds for its repair.
AT_ONCE: Final = 20
URGENT_AT_ONCE: Final = 100
WAITING_MAX: Final = 100_000
RETRY_AFTER_S: Final = 15.0  # doubles while the servers stay the same
RETRY_WITHIN_S: Final = 3600.0

# The next $2 chunks, with the servers of their good replicas. Chunks with a BAD or STALE replica are left out: repair
# finds them by itself, after their servers had time to come back.
_HOLDERS: Final = f"""
    select c.chunk, c.space, c.state, c.wanted_replicas, r.servers,
        c.state = {ChunkState.DELETED} or c.sealed_length = 0 or r.is_unwell or {NEEDS_NO_REPLICAS} as is_left_out
    from (select * from meta.chunks where chunk > $1 order by chunk limit $2) c cross join lateral (
        select coalesce(array_agg(server order by server)
            filter (where state in ({ReplicaState.OPEN}, {ReplicaState.GOOD}, {ReplicaState.UNTOLD})), '{{}}')
            as servers,
            bool_or(state in ({ReplicaState.BAD}, {ReplicaState.STALE})) as is_unwell
        from meta.replicas where chunk = c.chunk
    ) r order by c.chunk
"""  # noqa: S608  # our own text


class Spreading:
    """Goes through all chunks in *rounds*, and queues the misplaced ones for ``repair``.

    Its state is only in memory, because a new metaserver looks at all chunks anyway.
    """

    def __init__(self, database: Database, sealer: Sealer) -> None:
        self._database, self._sealer = database, sealer
        # Each server's host, disk and state in the last pass. An entry that is new in this set begins a round.
        self._servers: set[object] = set()
        self._after = 0  # the chunk that was looked at last
        self._rounds = 0  # the rounds that are still to be done
        self._has_news, self._began_s, self._retry_at_s = True, 0.0, math.inf
        self._retry_after_s = RETRY_AFTER_S
        self._urgent: dict[ChunkId, None] = {}  # the queue of the chunks that lack copies
        self._others: dict[ChunkId, None] = {}

    @property
    def goes_on(self) -> bool:
        """Whether a round is unfinished, or queued chunks wait for ``next``."""
        return bool(self._rounds or self._urgent or self._others)

    def begin(self) -> None:
        """Something has changed: look at all chunks."""
        self._has_news = True

    def retry(self) -> None:
        """A chunk could not be put right: look at all chunks again soon."""
        self._retry_at_s = min(self._retry_at_s, time.monotonic() + self._retry_after_s)

    def follow_up(self, chunks: Iterable[ChunkId]) -> None:
        """Queue chunks that have just got a new copy. They come first, so that the surplus copy is removed soon."""
        if len(self._others) < 2 * WAITING_MAX:
            self._others = dict.fromkeys(chunks) | self._others
        else:
            self.retry()

    async def next(self, servers: Mapping[ServerId, ServerState]) -> list[ChunkId]:
        """The next chunks for ``repair``. The list can be empty although the round goes on."""
        self._notice(servers.values())
        if self._rounds and len(self._urgent) + len(self._others) < WAITING_MAX:
            await self._look(servers)
        waiting, count = (self._urgent, URGENT_AT_ONCE) if self._urgent else (self._others, AT_ONCE)
        found = list(islice(waiting, count))
        for chunk in found:
            del waiting[chunk]
        return found

    def _notice(self, servers: Collection[ServerState]) -> None:
        now: set[object] = {(s.server, s.host, s.disk, s.is_disk_stale, s.silent) for s in servers}
        now |= {s.server for s in servers if s.takes_more}
        if not now <= self._servers:
            self.begin()
        self._servers = now
        now_s = time.monotonic()
        if self._has_news or now_s > self._began_s + EVERY_S:
            self._retry_after_s = RETRY_AFTER_S
        elif now_s > self._retry_at_s and not self.goes_on:
            self._retry_after_s = min(2 * self._retry_after_s, RETRY_WITHIN_S)
        else:
            return
        # If a round is under way, another must follow for the chunks that it has passed already.
        self._rounds = 2 if self._after else 1
        self._has_news, self._began_s, self._retry_at_s = False, now_s, math.inf

    async def _look(self, servers: Mapping[ServerId, ServerState]) -> None:
        async with self._database.connection() as connection:
            rows = await connection.fetch(_HOLDERS, self._after, LOOK_AT)
        roomy = [s for s in servers.values() if s.takes_more]

        @cache
        def queue_for(wanted: int, holders: tuple[ServerId, ...]) -> dict[ChunkId, None] | None:
            held = [servers[s] for s in holders if s in servers]
            if len(held) < wanted or all(s.silent for s in held):
                return self._urgent
            return self._others if len(held) > wanted or further_places(held, roomy, wanted) else None

        for row in rows:
            queue = None if row["is_left_out"] else queue_for(row["wanted_replicas"], tuple(row["servers"]))
            if queue is None:
                continue
            is_away = any(servers[s].silent for s in row["servers"] if s in servers)
            # A seal would leave out the replicas that are away. Their return begins another round.
            if row["state"] == ChunkState.SEALED or (
                not is_away and await self._seal(row["space"], row["chunk"])
            ):
                queue[row["chunk"]] = None
            elif len(row["servers"]) < row["wanted_replicas"]:
                self.retry()
        if len(rows) == LOOK_AT:
            self._after = rows[-1]["chunk"]
        else:
            self._after, self._rounds = 0, self._rounds - 1

    async def _seal(self, space: SpaceId, chunk: ChunkId) -> bool:
        """Seal a chunk, and return whether that worked. Its writer goes on with a new chunk."""
        try:
            sealed = await self._sealer.seal(space, chunk)
        except CloudVergeError as error:
            _log.info("chunk not sealed yet", chunk=chunk, reason=error.message)
            self.retry()
            return False
        return sealed is None or not sealed.damaged
