"""Tells users and operators how much the history holds while the disks are almost full, and how to free it (I33).

No history is deleted to make space, so people must learn in time that they have to choose what goes.
"""

from cloudverge_auth.tokens import Identity
from cloudverge_metaserver.chunks.servers import Servers
from cloudverge_metaserver.database.database import Database
from cloudverge_metaserver.database.historysize import estimated_bytes
from cloudverge_protocol.ids import SpaceId
from cloudverge_protocol.translation import N_


async def low_disks_problem(database: Database, servers: Servers, viewer: Identity | None) -> str:
    """The warning about disks with little free space, if deleting history would help noticeably.

    A member is told of the history of the own space. With None, the viewer is the operator, who is told of all spaces.
    """
    if (viewer is not None and not viewer.sees_past) or (shortage := await servers.shortage()) is None:
        return ""
    async with database.connection() as connection:
        size_bytes = await estimated_bytes(connection, None if viewer is None else SpaceId(viewer.space))
    if size_bytes < shortage.noticeable_bytes:
        return ""
    size = size_bytes >> 20
    if viewer is None:
        return N_(
            "the disks are almost full, and the history of all spaces (trash, versions and snapshots) holds "
            "%(size)s MiB. To free space, shorten its time with cv up --retention RULES, or have the owners run "
            "cv trash --empty or cv purge PATH. Or add a disk with cv add-disk",
            size=size,
        )
    return N_(
        "the disks are almost full, and the history of this space (trash, versions and snapshots) holds "
        "%(size)s MiB. To free space, an owner can run cv trash --empty or cv purge PATH",
        size=size,
    )
