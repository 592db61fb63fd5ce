"""The HTTP routes of ``cv bucket``. They lie below /v1/servers/, and so they need the join token."""

from typing import Annotated, Final

import pydantic
from fastapi import APIRouter, Path

from cloudverge_metaserver.api.bodies import Bytes64, RemoveBody
from cloudverge_metaserver.api.cluster import Cluster
from cloudverge_metaserver.chunks.buckets import Bucket, State, all_buckets
from cloudverge_metaserver.database.witnesses import rollback_problem
from cloudverge_metaserver.upkeep.buckets.bucketchanges import BucketChanges
from cloudverge_protocol.bucketfile import NAME_PATTERN
from cloudverge_wire.openapi import problems

BUCKETS: Final = "/v1/servers/buckets"
_YEARS_S: Final = 100 * 366 * 24 * 3600

Name = Annotated[str, Path(pattern=NAME_PATTERN)]
Seconds = Annotated[float, pydantic.Field(ge=0, le=_YEARS_S)]


class BucketBody(pydantic.BaseModel):
    """The rules of a bucket. null: as before, or the default."""

    after_s: Seconds | None = pydantic.Field(None, description="from the seal of a chunk until it moves")
    settle_s: Seconds | None = pydantic.Field(None, description="from its upload until its replicas go")
    limit_bytes: Bytes64 | None = pydantic.Field(None, description="0: none")


class BucketOut(pydantic.BaseModel):
    """A bucket."""

    name: str
    state: State
    trouble: str = pydantic.Field(
        description="why a gateway cannot reach it, or why the last upload has failed"
    )
    after_s: float
    settle_s: float
    limit_bytes: int
    is_draining: bool
    objects: int
    stored_bytes: int
    rollback: str = pydantic.Field(
        "", description="why it is only read, if the cluster was rolled back or copied"
    )


class BucketsOut(pydantic.BaseModel):
    """All buckets. ``history``: that of this database."""

    history: str
    buckets: list[BucketOut]


class NeededOut(BucketOut):
    """A bucket, and the chunks that no disk has."""

    only_copies: int
    damaged: int = pydantic.Field(description="those of them whose object is missing or damaged")


def _shown(bucket: Bucket, rollback: str = "") -> BucketOut:
    refusal = bucket.refusal if bucket.state == "up" else ""
    return BucketOut(
        name=bucket.name,
        state=bucket.state,
        trouble=next(
            (row.trouble for row in bucket.gateways if row.trouble and not row.state.silent), refusal
        ),
        after_s=bucket.after_s,
        settle_s=bucket.settle_s,
        limit_bytes=bucket.limit_bytes,
        is_draining=bucket.draining,
        objects=bucket.objects,
        stored_bytes=bucket.stored_bytes,
        rollback=rollback,
    )


def add_bucket_routes(router: APIRouter, cluster: Cluster) -> None:
    """Add the routes of ``cv bucket`` to the operator's router."""
    changes = BucketChanges(cluster.database, cluster.servers)

    @router.get(BUCKETS)
    async def buckets() -> BucketsOut:
        """The buckets, and their state."""
        found = await all_buckets(cluster.database, cluster.servers)
        async with cluster.database.connection() as connection:
            rollback = await rollback_problem(connection)
        return BucketsOut(history=cluster.ids.history, buckets=[_shown(each, rollback) for each in found])

    @router.get(BUCKETS + "/{name}", responses=problems(404))
    async def bucket(name: Name) -> NeededOut:
        """One bucket, and what would be lost with it."""
        shown, needed = _shown(await changes.find(name)), await changes.needed(name)
        return NeededOut(**shown.model_dump(), only_copies=needed.chunks, damaged=needed.damaged)

    @router.put(BUCKETS + "/{name}")
    async def change_bucket(name: Name, body: BucketBody) -> BucketOut:
        """Add a bucket, or change its rules. Chunks move there once it has a gateway."""
        await changes.change(name, body.after_s, body.settle_s, body.limit_bytes)
        return _shown(await changes.find(name))

    @router.post(BUCKETS + "/{name}/drain", responses=problems(404, 507))
    async def drain_bucket(name: Name) -> BucketOut:
        """Have a bucket emptied."""
        await changes.drain(name)
        return _shown(await changes.find(name))

    @router.post(BUCKETS + "/{name}/remove", responses=problems(404, 409))
    async def remove_bucket(name: Name, body: RemoveBody) -> None:
        """Forget a bucket that was emptied, or a dead one, and its gateways."""
        await changes.remove(name, dead=body.dead)
        await cluster.announce_removal()
