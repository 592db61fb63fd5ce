"""The HTTP route for administrators: what each space uses, and how full each disk is."""

from collections.abc import Sequence

import pydantic
from fastapi import APIRouter

from cloudverge_metaserver.api.cluster import Cluster
from cloudverge_metaserver.chunks.servers import ServerRow
from cloudverge_wire.openapi import problems


class DiskOut(pydantic.BaseModel):
    """A disk, with the chunkservers on it."""

    host: str
    servers: list[str]
    size_bytes: int = pydantic.Field(description="without what the file system keeps for root")
    free_bytes: int
    stored_bytes: int = pydantic.Field(description="by these servers")


class SpaceUseOut(pydantic.BaseModel):
    """What a space counts for quotas."""

    space: int
    used_bytes: int
    used_inodes: int


class UsageOut(pydantic.BaseModel):
    """Spaces that were never opened are left out."""

    spaces: list[SpaceUseOut]
    disks: list[DiskOut]


def disks_of(rows: Sequence[ServerRow]) -> list[DiskOut]:
    """Group the servers by the id of their disk.

    Those without a recent heartbeat are left out, because their id may be outdated: a reboot can change it.
    """
    sharing: dict[str, list[ServerRow]] = {}
    for row in rows:
        if row.is_known and not row.state.silent and row.state.disk:
            sharing.setdefault(row.state.disk, []).append(row)
    return [_disk(each) for each in sharing.values()]


def _disk(rows: list[ServerRow]) -> DiskOut:
    """Describe one disk.

    Each row has only its server's share of the free space, so these are added. Each server reports the size of the
    whole disk, unless it has a limit of its own.
    """
    free, stored = sum(row.state.free_bytes for row in rows), sum(max(0, row.stored_bytes) for row in rows)
    return DiskOut(
        host=rows[0].state.host,
        servers=[row.folder or row.label for row in rows],
        size_bytes=max(free + stored, *(row.capacity_bytes for row in rows)),
        free_bytes=free,
        stored_bytes=stored,
    )


def make_usage_routes(cluster: Cluster) -> APIRouter:
    """The route /v1/usage. Its caller must have a ticket from auth's ``/v1/admin/ticket``."""
    router = APIRouter(tags=["people"], responses=problems(401, 500, 503, 504))

    @router.get("/v1/usage")
    async def usage() -> UsageOut:
        """The use of all spaces and disks, for administrators."""
        async with cluster.database.connection() as connection:
            rows = await connection.fetch("select space, used_bytes, used_inodes from meta.spaces")
        return UsageOut(
            spaces=[SpaceUseOut(**row) for row in rows], disks=disks_of(await cluster.servers.all())
        )

    return router
