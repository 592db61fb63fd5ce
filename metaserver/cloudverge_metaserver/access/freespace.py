"""How much free space the chunkservers have for new chunks.

Chunkservers on the same disk share its free space, so that no byte of it is counted twice. Apart from ``placeable_now``
this module is pure.
"""

from collections.abc import Iterable, Sequence
from typing import Final, NamedTuple

from cloudverge_metaserver.database.rows import Connection

_ROOMS: Final = """
    select free_bytes, open_bytes, disk, disk_free_bytes, not draining and not "full" as takes_more, bucket
    from meta.servers where last_seen > now() - interval '1 min'
"""
UNLIMITED_BYTES: Final = 1 << 50  # what a bucket without a limit counts for
# SQL about a bucket ``b``. Chunks that are being moved there may exceed its limit a little.
BUCKET_HAS_ROOM: Final = "(not b.draining and (b.limit_bytes = 0 or b.stored_bytes < b.limit_bytes))"
_IN_BUCKETS: Final = f"""
    select coalesce(sum(coalesce(nullif(b.limit_bytes, 0) - b.stored_bytes, $1)), 0) from meta.buckets b
    where {BUCKET_HAS_ROOM} and exists (
        select from meta.servers s where s.bucket = b.bucket and s.last_seen > now() - interval '1 min'
            and s.bucket_trouble = '' and s.bucket_owner = (select history from public.cluster)
    )
"""  # noqa: S608  # our own text


class Room(NamedTuple):
    """The free space that a chunkserver reports."""

    free_bytes: int  # for new chunks, as if it were alone on its disk
    claimed_bytes: int  # how much its OPEN chunks may still grow
    disk: str  # an id that is equal for servers on the same disk; "": unknown
    disk_free_bytes: int  # the free space of the disk, before ``claimed_bytes`` are subtracted


def shares(rooms: Sequence[Room]) -> list[int]:
    """How many bytes new chunks may take on each server. Servers on one disk share its free space evenly."""
    free = [room.free_bytes for room in rooms]
    disks: dict[str, list[int]] = {}
    for index, room in enumerate(rooms):
        if room.disk:
            disks.setdefault(room.disk, []).append(index)
    for members in disks.values():
        left = min(rooms[each].disk_free_bytes for each in members)
        left = max(0, left - sum(rooms[each].claimed_bytes for each in members))
        # a server that cannot take an even share leaves the rest to the others
        members.sort(key=free.__getitem__)
        for count, index in zip(range(len(members), 0, -1), members, strict=True):
            free[index] = min(free[index], left // count)
            left -= free[index]
    return free


def placeable_bytes(free: Iterable[int], replicas: int) -> int:
    """How many bytes can still be stored, each on ``replicas`` of the servers with these numbers of ``free`` bytes.

    A server holds at most one replica of a byte. So at least R - k replicas lie outside the k servers with the most
    free space. Each k from 0 to R - 1 gives a limit, and the smallest one counts. Example: with R = 2, servers with 100
    and 10 free bytes can store 10 bytes, not 55.
    """
    most = sorted(free, reverse=True)
    return min(sum(most[aside:]) // (replicas - aside) for aside in range(replicas))


async def placeable_now(connection: Connection, replicas: int) -> int:
    """``placeable_bytes`` on the chunkservers that report and accept new chunks, plus the free space in buckets."""
    records = await connection.fetch(_ROOMS)
    free = shares([Room(*record[:4]) for record in records])
    on_disks = placeable_bytes(
        [each for each, record in zip(free, records, strict=True) if record["takes_more"]], replicas
    )
    if not any(record["bucket"] for record in records):
        return on_disks
    return on_disks + min(UNLIMITED_BYTES, int(await connection.fetchval(_IN_BUCKETS, UNLIMITED_BYTES)))
