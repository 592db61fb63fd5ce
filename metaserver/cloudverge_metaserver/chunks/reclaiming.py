"""Takes back the part of a quota that the open chunks of other sessions reserve.

An open chunk counts with its maximum size, and a sealed one with its length. So near the quota, the empty chunks of one
device would keep another one from storing bytes that fit. After a seal, their writer goes on with a new chunk.
"""

from typing import Final

from cloudverge_auth.tokens import Identity
from cloudverge_metaserver.database.database import Database
from cloudverge_protocol.ids import SessionId

TURN_S: Final = 3.0  # younger chunks stay open, so that two busy writers both advance

# ``jobs.Abandoned`` does the seals. Without all replicas, one would leave uncommitted bytes waiting for a copy.
_RECLAIM: Final = """
    with held as (
        select c.* from (select $1::bigint union select space from meta.spaces where owner = $3 and $3 <> 0) k(space)
        cross join lateral (
            select chunk, created_at from meta.chunks
            where pinned_by is not null and space = k.space and state = 1 and session <> $2 offset 0
        ) c where not exists (
            select from meta.replicas r join meta.servers s on s.server = r.server
            where r.chunk = c.chunk and s.last_seen < now() - interval '10 s'
        )
    ), marked as (
        update meta.chunks set sealing = true where state = 1 and not sealing
            and chunk = any(array(select chunk from held where created_at < now() - $4::float8 * interval '1 s'))
    )
    select exists (select from held)
"""


async def reclaim_quota(database: Database, identity: Identity, session: SessionId) -> bool:
    """Have the open chunks of other sessions sealed. Returns whether there are any, so that a retry may succeed."""
    owner = identity.owner if identity.owner_quota_bytes else 0
    async with database.on_space(identity.space) as connection:
        return bool(await connection.fetchval(_RECLAIM, identity.space, session, owner, TURN_S))
