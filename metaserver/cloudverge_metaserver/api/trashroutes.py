"""The HTTP routes for administrators about the time for which the cluster keeps deleted files."""

from typing import Annotated, Final

import pydantic
import structlog
from fastapi import APIRouter, Query

from cloudverge_metaserver.api.cluster import Cluster
from cloudverge_metaserver.database.clusterpolicy import choose_trash, cluster_policy, with_trash
from cloudverge_metaserver.database.keptstates import cluster_losses, cluster_time_s
from cloudverge_protocol.retention import retention_of
from cloudverge_wire.openapi import problems

_log = structlog.get_logger("cloudverge.metaserver")

DAYS_MAX: Final = 36_500


class TrashTimeOut(pydantic.BaseModel):
    """For spaces without a policy of their own."""

    kept_s: int
    lost: int = pydantic.Field(
        default=0, description="the files and folders that the change removes from the trash"
    )


def make_trash_routes(cluster: Cluster) -> APIRouter:
    """The routes of /v1/trash-time. Their caller must have a ticket from auth's ``/v1/admin/ticket``."""
    router = APIRouter(tags=["people"], responses=problems(401, 500, 503, 504))

    @router.get("/v1/trash-time")
    async def trash_time() -> TrashTimeOut:
        """For how long deleted files stay in the trash."""
        async with cluster.database.connection() as connection:
            return TrashTimeOut(kept_s=retention_of(await cluster_policy(connection)).trash_s)

    @router.put("/v1/trash-time", responses=problems(400))
    async def set_trash_time(
        days: Annotated[int, Query(ge=1, le=DAYS_MAX)], dry_run: bool = False
    ) -> TrashTimeOut:
        """Change that time, also for what is in the trash now. ``dry_run``: only answer."""
        async with cluster.database.transaction() as connection:
            old = await cluster_policy(connection)
            new, lost = with_trash(old, 24 * days), 0
            if retention_of(new).trash_s < retention_of(old).trash_s:
                lost = (await cluster_losses(connection, old, new, await cluster_time_s(connection))).trash
            if not dry_run:
                await choose_trash(connection, 24 * days)
                _log.info("an administrator sets the time of the trash", days=days, lost=lost)
        return TrashTimeOut(kept_s=retention_of(new).trash_s, lost=lost)

    return router
