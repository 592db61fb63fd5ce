"""The HTTP route by which a web server learns of purges, so that it deletes its thumbnails and previews of the purged
files.

A mount finds purges in the oplog of its space. A web server cannot: it has no right to any space, and keeps pictures
long after the visitor has left. So it asks here. The answer has no names, and tells only that a purge has happened.
"""

from typing import Annotated, Final

import pydantic
from fastapi import APIRouter

from cloudverge_metaserver.database.database import Database
from cloudverge_metaserver.database.rows import pack_operation
from cloudverge_metaserver.upkeep.deletedspaces import CLOSED_EPOCH
from cloudverge_protocol.moments import PURGED
from cloudverge_wire.openapi import problems

PURGES: Final = "/v1/purges"
SPACES_MAX: Final = 100
SEARCHED_MAX: Final = 1_000_000  # operations of one space; a longer search could time out at each try

# Whether each space has had a purge after the seq that the caller sent. If that part of the oplog is pruned, lost in a
# restore, or too long to search, the answer is yes, to be safe.
_PURGES: Final = """
    select k.space, coalesce(s.seq, 0) as seq, case
        when s.space is null or s.membership_epoch = $4 then true
        when k.since not between greatest(s.feed_from - 1, s.seq - $5) and s.seq then true
        else exists (select from meta.oplog o where o.space = k.space and o.seq > k.since and o.op = $3 offset 0)
    end as is_purged
    from unnest($1::bigint[], $2::bigint[]) k(space, since) left join meta.spaces s on s.space = k.space
"""

Number = Annotated[int, pydantic.Field(ge=0, lt=1 << 63)]


class PurgesIn(pydantic.BaseModel):
    """For each space, the seq of the last answer, or 0."""

    since: list[tuple[Number, Number]] = pydantic.Field(max_length=SPACES_MAX)


class PurgesOut(pydantic.BaseModel):
    """``purged``: the spaces that may have had a purge since then, or were deleted for good."""

    seqs: dict[int, int]
    purged: list[int]


def make_purge_routes(database: Database) -> APIRouter:
    """The route /v1/purges. Its caller must have the token of the web server."""
    router = APIRouter(tags=["servers"], responses=problems(400, 401, 413, 500, 503, 504))

    @router.post(PURGES)
    async def purges(body: PurgesIn) -> PurgesOut:
        """Which of these spaces have lost earlier states through a purge, or through emptying the trash."""
        since = dict(body.since)
        async with database.connection() as connection:
            rows = await connection.fetch(
                _PURGES, list(since), list(since.values()), pack_operation(PURGED), CLOSED_EPOCH, SEARCHED_MAX
            )
        return PurgesOut(
            seqs={row["space"]: row["seq"] for row in rows},
            purged=[row["space"] for row in rows if row["is_purged"]],
        )

    return router
