"""The routes of ``cv full-disk``: whether history is deleted before its retention ends when the disks are full."""

from typing import Final

import pydantic
import structlog
from fastapi import APIRouter

from cloudverge_metaserver.database.database import Database
from cloudverge_metaserver.database.earlylosses import keeps_history, set_keeps_history
from cloudverge_metaserver.upkeep.history.roomsteps import allow_retry, failed_steps

_log = structlog.get_logger("cloudverge.metaserver")

FULL_DISK: Final = "/v1/servers/full-disk"


class FullDiskBody(pydantic.BaseModel):
    """The operator's setting."""

    keeps_history: bool = pydantic.Field(description="full disks delete neither the trash nor earlier states")


class FullDiskOut(FullDiskBody):
    """The setting, and where the early deletion has stopped."""

    stopped_servers: list[int] = pydantic.Field(description="the last deletion has made no room on these")


def add_full_disk_routes(router: APIRouter, database: Database) -> None:
    """Add the routes of ``cv full-disk`` to the operator's router."""

    @router.get(FULL_DISK)
    async def full_disk() -> FullDiskOut:
        """Whether full disks delete history early."""
        async with database.connection() as connection:
            stopped = [int(each) for step in await failed_steps(connection) for each in step.pool.servers]
            return FullDiskOut(keeps_history=await keeps_history(connection), stopped_servers=sorted(stopped))

    @router.put(FULL_DISK)
    async def set_full_disk(body: FullDiskBody) -> FullDiskOut:
        """Choose whether full disks delete history early. All metaservers obey from their next step on."""
        async with database.transaction() as connection:
            await set_keeps_history(connection, keeps=body.keeps_history)
        _log.info("the operator sets the rule for full disks", keeps_history=body.keeps_history)
        return await full_disk()

    @router.post(f"{FULL_DISK}/retry")
    async def retry_full_disk() -> FullDiskOut:
        """Allow another early deletion, although the last one has made no room."""
        async with database.transaction() as connection:
            await allow_retry(connection)
        _log.info("the operator allows another early deletion of history")
        return await full_disk()
