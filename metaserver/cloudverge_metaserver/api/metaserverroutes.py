"""HTTP routes that list the metaservers, and that give a new metaserver on another machine its secrets."""

import time
from dataclasses import dataclass, field
from typing import Final

import pydantic
from fastapi import APIRouter

from cloudverge_metaserver.api.toleader import Leader
from cloudverge_metaserver.database.database import Database
from cloudverge_metaserver.database.roster import Roster
from cloudverge_metaserver.leasing.homes import Homes
from cloudverge_protocol import metaservercode
from cloudverge_protocol.errors import Code, Denied
from cloudverge_wire.openapi import problems

LIST: Final = "/v1/servers/metaservers"
SECRETS: Final = "/v1/servers/metaservers/secrets"
_USE: Final = """
    with expired as (delete from meta.used_codes where used_at < now() - interval '7 days')
    insert into meta.used_codes (code) values ($1) on conflict do nothing returning true
"""


@dataclass(frozen=True)
class Peers:
    """What a metaserver needs to work with others."""

    roster: Roster
    homes: Homes
    leader: Leader
    dsn: str = field(repr=False)


class MetaserverOut(pydantic.BaseModel):
    """``is_reached`` false: the others cannot connect to it yet, so it gets no work."""

    name: str
    url: str
    frames: str
    leads: bool
    is_reached: bool
    spaces: int


class CodeBody(pydantic.BaseModel):
    """The code of ``cv add-node --metaserver``."""

    code: str = pydantic.Field(max_length=200)


class SecretsOut(pydantic.BaseModel):
    """What a metaserver needs, beside its certificate."""

    dsn: str
    join_token: str


def make_metaserver_routes(database: Database, join_token: str, peers: Peers | None) -> APIRouter:
    """The routes about metaservers. Without ``peers``, the list is empty, and every code for joining is refused."""
    router = APIRouter(tags=["operator"], responses=problems(400, 401, 413, 500, 503, 504))

    @router.get(LIST)
    async def metaservers() -> list[MetaserverOut]:
        """The running metaservers, each with the number of spaces whose home it is."""
        if peers is None:
            return []
        counts, leader = await peers.homes.counts(), peers.roster.leader
        return [
            MetaserverOut(
                name=member.label,
                url=member.http_url,
                frames=member.frames,
                leads=member == leader,
                is_reached=member.rank is not None,
                spaces=counts.get(member.run, 0),
            )
            for member in sorted(peers.roster.members, key=lambda member: member.name)
        ]

    @router.post(SECRETS, responses=problems(403))
    async def secrets(body: CodeBody) -> SecretsOut:
        """Exchange a one-time code for the secrets of a metaserver. The token of a new node is enough."""
        if peers is not None and metaservercode.is_valid(body.code, peers.dsn, join_token, time.time()):
            async with database.connection() as connection:
                if await connection.fetchval(_USE, body.code):
                    return SecretsOut(dsn=peers.dsn, join_token=join_token)
        raise Denied(
            Code.FORBIDDEN,
            "this code is not valid. It works once, for 30 minutes: run cv add-node --metaserver for a new one",
        )

    return router
