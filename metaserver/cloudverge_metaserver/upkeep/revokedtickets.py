"""Refuses tickets from before a revocation, and informs the chunkservers.

Three measures work together. ``check`` compares requests on open connections with the revocations in memory. The
space's row stores the new membership epoch, so that commits and other metaservers can refuse older tickets.
Chunkservers are informed at once, and again with each heartbeat, so that a server that was away knows as soon as it
returns.
"""

import asyncio
import time
from collections.abc import Callable
from typing import Final

import structlog

from cloudverge_auth.tokens import INVALID_MESSAGE, Identity
from cloudverge_metaserver.access.revocations import Revocations
from cloudverge_metaserver.access.tickets import TicketDesk
from cloudverge_metaserver.chunks.connections import Links
from cloudverge_metaserver.chunks.servers import Servers
from cloudverge_metaserver.database.database import Database
from cloudverge_protocol.errors import CloudVergeError, Code, Denied
from cloudverge_protocol.ids import Epoch, ServerId, SpaceId
from cloudverge_protocol.messages import Empty, Epochs, FrameType, Place

_log = structlog.get_logger("cloudverge.metaserver")

TELL_WITHIN_S: Final = 3.0
_RAISE: Final = """
    update meta.spaces s set membership_epoch = k.epoch, owner = coalesce(k.owner, s.owner), revision = revision + 1
    from unnest($1::bigint[], $2::bigint[], $3::bigint[]) k(space, epoch, owner)
    where s.space = k.space and s.membership_epoch < k.epoch
"""


class Barring:
    """Applies revocations."""

    def __init__(
        self,
        revocations: Revocations,
        database: Database,
        servers: Servers,
        links: Links,
        desk: TicketDesk,
        owners_changed: Callable[[], None],
    ) -> None:
        self._owners_changed = owners_changed
        self._revocations, self._database = revocations, database
        self._servers, self._links, self._desk = servers, links, desk
        revocations.on_raised += [self._tell_chunkservers, self._keep]

    def check(self, identity: Identity) -> None:
        """Refuse a caller whose ticket was signed before a right to its space was revoked."""
        if identity.membership_epoch < self._revocations.epoch_of(identity.space):
            raise Denied(Code.UNAUTHORIZED, INVALID_MESSAGE)

    async def _keep(self, raised: dict[SpaceId, Epoch]) -> None:
        """Store the raised epochs, and the present owners of these spaces.

        The metaserver otherwise learns a space's owner from identity tickets. After an owner has left, it is possible
        that nobody uses the space, so that no ticket with the new owner arrives.
        """
        owners = [self._revocations.owners.get(space) for space in raised]
        async with self._database.connection() as connection:
            await connection.execute(_RAISE, list(raised.keys()), list(raised.values()), owners)
        self._owners_changed()

    async def bar_servers(self, removed: tuple[ServerId, ...]) -> None:
        """Have the chunkservers refuse all tickets that name one of these removed servers."""
        await self._tell_chunkservers({}, removed)

    async def _tell_chunkservers(
        self, raised: dict[SpaceId, Epoch], removed: tuple[ServerId, ...] = ()
    ) -> None:
        rows = [row.state for row in await self._servers.with_gateways() if not row.state.silent]
        await asyncio.gather(*(self._tell(state.place, raised, removed) for state in rows))

    async def _tell(self, place: Place, raised: dict[SpaceId, Epoch], removed: tuple[ServerId, ...]) -> None:
        message = Epochs(self._desk.control(place.server, time.time()), tuple(raised.items()), removed)
        try:
            await self._links.call(place, FrameType.EPOCHS, message, Empty, timeout_s=TELL_WITHIN_S)
        except CloudVergeError as error:
            _log.info("a chunkserver will be informed later", server=place.server, reason=error.message)
