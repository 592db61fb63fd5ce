"""The buckets and their gateways: what gateways report, and what follows from it for each bucket."""

from dataclasses import dataclass
from typing import Final, Literal

from cloudverge_metaserver.access.freespace import BUCKET_HAS_ROOM
from cloudverge_metaserver.chunks.objects import ObjectState
from cloudverge_metaserver.chunks.servers import ServerRow, Servers
from cloudverge_metaserver.database.database import Database
from cloudverge_metaserver.database.rows import Connection
from cloudverge_protocol.errors import NoRoom

# If chunks will leave the full disks within this time, a mount that was refused a new chunk is told to retry. Mounts
# wait a little longer than this for free space.
SOON_S: Final = 15.0

State = Literal["up", "full", "draining", "read-only", "away", "unknown"]

_BUCKETS: Final = f"""
    select bucket as name, after_s, settle_s, limit_bytes, draining, refusal, objects, stored_bytes,
        {BUCKET_HAS_ROOM} as has_room
    from meta.buckets b order by bucket
"""  # noqa: S608  # our own text
_NEXT_DUE_S: Final = f"""
    select extract(epoch from min(due_at) - clock_timestamp())::float8 from meta.objects
    where bucket || '' = $1 and state = {ObjectState.SENT}
"""  # noqa: S608


@dataclass(frozen=True, slots=True)
class Bucket:
    """A row of meta.buckets. ``has_room``: it is neither full nor being emptied."""

    name: str
    after_s: float
    settle_s: float
    limit_bytes: int
    draining: bool
    refusal: str
    objects: int
    stored_bytes: int
    has_room: bool
    gateways: tuple[ServerRow, ...]

    @property
    def working(self) -> list[ServerRow]:
        """The running gateways that can reach this bucket."""
        return [row for row in self.gateways if row.reaches_bucket and row.is_known and not row.state.silent]

    @property
    def is_ours(self) -> bool:
        """Whether this database is known to own the bucket, and so may change it."""
        return bool(self.working) and all(row.owns_bucket for row in self.working)

    @property
    def state(self) -> State:
        """The state of the bucket, as ``cv nodes`` shows it."""
        if not self.working:
            is_known = all(row.state.silent or (row.is_known and row.trouble) for row in self.gateways)
            return "away" if is_known else "unknown"
        if not self.is_ours:
            return "read-only"
        return "draining" if self.draining else "up" if self.has_room else "full"


async def read_buckets(connection: Connection, servers: Servers) -> list[Bucket]:
    """All buckets, by name."""
    rows = await connection.fetch(_BUCKETS)
    gateways = await servers.read_gateways(connection) if rows else []
    return [Bucket(**row, gateways=tuple(g for g in gateways if g.bucket == row["name"])) for row in rows]


async def all_buckets(database: Database, servers: Servers) -> list[Bucket]:
    """All buckets, by name."""
    async with database.connection() as connection:
        return await read_buckets(connection, servers)


async def explain_full_disks(connection: Connection, servers: Servers, error: NoRoom) -> bool:
    """Add to an error about full disks why no bucket has relieved them.

    Returns whether chunks are about to leave the disks.
    """
    is_soon = False
    for bucket in await read_buckets(connection, servers):
        if bucket.state != "up":
            error.message += f". The bucket {bucket.name} is {bucket.state}, and takes nothing: see cv nodes"
            continue
        due_s = await connection.fetchval(_NEXT_DUE_S, bucket.name)
        wait_s = bucket.settle_s if due_s is None else due_s
        is_soon |= wait_s < SOON_S
        error.message += (
            f". The disks fill faster than chunks may leave for the bucket {bucket.name}: try again in "
            f"{max(1, round(wait_s / 60))} min, or add a disk"
        )
    error.args = (error.message,)
    return is_soon
