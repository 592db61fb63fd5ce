"""The HTTP routes that set a retention: the operator's for the cluster, and an owner's for a space that is new."""

from typing import Annotated, Final

import pydantic
import structlog
from fastapi import APIRouter, Query, Request

from cloudverge_auth.tokens import Identity
from cloudverge_metaserver.access.opensession import make_space
from cloudverge_metaserver.api.cluster import Cluster
from cloudverge_metaserver.database.clusterpolicy import (
    cluster_policy,
    default_policy,
    follow_policies,
    store_policy,
)
from cloudverge_metaserver.database.keptstates import Losses, cluster_losses, cluster_time_s, follow_policy
from cloudverge_protocol.errors import Code, Denied
from cloudverge_protocol.ids import SpaceId
from cloudverge_protocol.retention import DEFAULT, checked, may_keep_less, merged, retention_of
from cloudverge_wire.openapi import problems

_log = structlog.get_logger("cloudverge.metaserver")

RULES_MAX: Final = 200  # characters

_SET_FIRST: Final = """
    update meta.spaces set retention = $2 where space = $1 and seq = 0 and retention is null returning true
"""


class RetentionBody(pydantic.BaseModel):
    """A change of the cluster's retention."""

    rules: str = pydantic.Field(
        max_length=RULES_MAX, description="such as trash=7d, default or none; rules that are not named stay"
    )
    dry_run: bool = False


class RetentionOut(pydantic.BaseModel):
    """The whole policy after the change, and what the change deletes."""

    policy: str
    lost_states: int
    lost_trash: int


class FirstRetentionOut(pydantic.BaseModel):
    """Whether the rules were set."""

    is_set: bool


def make_retention_routes(cluster: Cluster) -> APIRouter:
    """The routes of ``cv up --retention`` and of ``cv volume create``."""
    router, database = APIRouter(responses=problems(400, 401, 403, 500, 503, 504)), cluster.database

    @router.put("/v1/servers/retention", tags=["operator"])
    async def set_retention(body: RetentionBody) -> RetentionOut:
        """Change the retention of all spaces that have none of their own. ``dry_run``: only answer."""
        async with database.transaction() as connection:
            old, lost = await cluster_policy(connection), Losses()
            new = await default_policy(connection) if body.rules == DEFAULT else merged(old, body.rules)
            if may_keep_less(retention_of(old), retention_of(new)):
                lost = await cluster_losses(connection, old, new, await cluster_time_s(connection))
            if not body.dry_run:
                await store_policy(connection, new)
        if not body.dry_run:
            _log.info("the operator sets the retention", policy=new, states=lost.states, trash=lost.trash)
            await follow_policies(database, new)
            cluster.activity.note()  # thinning may be resting
        return RetentionOut(policy=new, lost_states=lost.states, lost_trash=lost.trash)

    @router.put("/v1/first-retention", tags=["people"])
    async def set_first_retention(
        request: Request, rules: Annotated[str, Query(max_length=RULES_MAX)]
    ) -> FirstRetentionOut:
        """Give the ticket's space these rules, if it has none of its own and was never changed."""
        owner = request.state.claims
        if not isinstance(owner, Identity) or owner.role != "owner" or not owner.sees_past:
            raise Denied(
                Code.FORBIDDEN, "only an owner of the space can change for how long it keeps its past"
            )
        space, policy = SpaceId(owner.space), checked(rules)
        async with database.on_space(space) as connection:
            await make_space(connection, owner, cluster.replicas)
            if is_set := bool(await connection.fetchval(_SET_FIRST, space, policy)):
                await follow_policy(connection, space, policy)
        return FirstRetentionOut(is_set=is_set)

    return router
