"""SQL conditions about a replica ``r`` of a chunk with *lost* blocks, which no running server has.

``meta.partial_chunks`` lists these chunks.
"""

from typing import Final

from cloudverge_metaserver.chunks.durability import ReplicaState

# The replica is damaged, but has all blocks of its chunk that are not lost.
IS_HOLDER: Final = f"""(r.state = {ReplicaState.BAD} and exists (
    select from meta.partial_chunks p where p.chunk = r.chunk and r.server = any(p.holders) offset 0
))"""
# The good blocks of this damaged replica are on enough other servers that are not being removed. The replica is still
# not deleted, because its disk may return a lost block later.
IS_SALVAGED: Final = f"""(r.state in ({ReplicaState.BAD}, {ReplicaState.STALE}) and exists (
    select from meta.partial_chunks p join meta.chunks k on k.chunk = p.chunk
    where p.chunk = r.chunk and r.server = any(p.examined) and k.wanted_replicas <= (
        select count(*) from meta.replicas h join meta.servers hs on hs.server = h.server
        where h.chunk = p.chunk and h.state = {ReplicaState.BAD} and h.server = any(p.holders) and h.server <> r.server
            and not hs.draining and hs.removed_at is null
    ) offset 0
))"""  # noqa: S608
