"""Chunks with lost blocks (``meta.partial_chunks``), as SQL about a replica ``r``."""

from typing import Final

# It has all blocks that are not lost.
IS_HOLDER: Final = """(r.state = 4 and exists (
    select from meta.partial_chunks p where p.chunk = r.chunk and r.server = any(p.holders) offset 0
))"""
# Enough servers that stay have all its good blocks. It is not deleted, because its disk may give a lost block later.
IS_SALVAGED: Final = """(r.state in (4, 5) and exists (
    select from meta.partial_chunks p join meta.chunks k on k.chunk = p.chunk
    where p.chunk = r.chunk and r.server = any(p.examined) and k.wanted_replicas <= (
        select count(*) from meta.replicas h join meta.servers hs on hs.server = h.server
        where h.chunk = p.chunk and h.state = 4 and h.server = any(p.holders) and h.server <> r.server
            and not hs.draining and hs.removed_at is null
    ) offset 0
))"""
