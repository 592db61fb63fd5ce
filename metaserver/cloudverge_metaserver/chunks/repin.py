"""CHUNK_PIN: pins chunks of a session again, so that its writes may refer to their bytes instead of uploading them.

For example, Ann saves a large file again after a small change. Her mount wants to reuse the bytes that it has uploaded
before. They must not be freed between its decision and its commit, so it pins their chunks first.

A pinned chunk is neither cleaned nor deleted. Cleaning, deleting and pinning all begin under the lock of the space, and
pinning is refused for a chunk of which cleaning may free a page. It is also refused for a chunk that lacks a copy or a
block: the mount then uploads the bytes again, which gives the file healthy copies.

The answer leaves out chunks that do not exist, and also those of other sessions.
"""

from typing import Final

from cloudverge_auth.tokens import Identity
from cloudverge_metaserver.access.admission import admit, check_writer, sharer_of
from cloudverge_metaserver.chunks.allocate import held_by
from cloudverge_metaserver.chunks.digests import HAS_DIFFERING_COPY
from cloudverge_metaserver.chunks.durability import ChunkState, ReplicaState
from cloudverge_metaserver.chunks.objects import has_all_copies_now
from cloudverge_metaserver.chunks.servers import SILENT_AFTER_S
from cloudverge_metaserver.database.database import Database
from cloudverge_protocol.ids import ID_MAX
from cloudverge_protocol.messages import ChunkPin, ChunksPinned

_RUNS: Final = "s.last_seen > (select clock_timestamp()) - $5::float8 * interval '1 s'"
# The chunks that may be pinned. An open chunk qualifies only for the incarnation that appends to it, because no other
# one knows how much of it will remain after the seal.
_HEALTHY: Final = f"""
    select c.chunk, c.durable_length, c.pinned_by is not null as is_pinned,
        greatest(0, c.sealed_length - c.live_bytes) as unreferenced
    from unnest($4::bigint[]) k(chunk) cross join lateral (select * from meta.chunks where chunk = k.chunk offset 0) c
    where c.space = $1 and c.session = $2 and (c.kept_bytes is null or c.has_all_pages) and not c.sealing
        and (c.state = {ChunkState.SEALED} or c.state = {ChunkState.OPEN} and c.pinned_by = $3)
        and not {HAS_DIFFERING_COPY}
        and not exists (select from meta.partial_chunks p where p.chunk = c.chunk offset 0)
        and ({has_all_copies_now(_RUNS)} or c.wanted_replicas <= (
            select count(*) from meta.replicas r join meta.servers s on s.server = r.server
            where r.chunk = c.chunk and r.state in ({ReplicaState.OPEN}, {ReplicaState.GOOD}, {ReplicaState.UNTOLD})
                and s.removed_at is null and {_RUNS}
        ))
    order by c.chunk
"""  # noqa: S608  # our own texts
_PIN: Final = (
    "update meta.chunks set pinned_by = $2 where chunk = any($1::bigint[]) and pinned_by is distinct from $2"
)


class Repinning:
    """Handles CHUNK_PIN."""

    def __init__(self, database: Database) -> None:
        self._database = database

    async def pin(self, identity: Identity, message: ChunkPin) -> ChunksPinned:
        """Pin the requested chunks that are healthy.

        Pinned chunks count towards the session's limits. So a chunk is left out if the session could not allocate a new
        chunk of full size afterwards.
        """
        check_writer(identity)
        wanted, lengths = [chunk for chunk in set(message.chunks) if 0 < chunk <= ID_MAX], {}
        async with self._database.on_space(identity.space, sharer_of(identity)) as connection:
            admitted = await admit(
                connection, identity, message.session, message.incarnation, message.lease_epoch
            )
            held = await held_by(connection, admitted)
            keys = admitted.space, admitted.session, admitted.incarnation
            for chunk, length, is_pinned, unreferenced in await connection.fetch(
                _HEALTHY, *keys, wanted, SILENT_AFTER_S
            ):
                after = held if is_pinned else held.with_pin(unreferenced)
                if after.leaves_room(admitted):
                    held, lengths[chunk] = after, length
            await connection.execute(_PIN, list(lengths), admitted.incarnation)
        return ChunksPinned(tuple(lengths.items()))
