"""Checks the ticket of each request: for this chunk, space, epoch and server (I6).

Callers without the right get one of two answers, which do not depend on whether the chunk exists. UNAUTHORIZED: the
ticket is not valid on this server, or was signed before a revocation. FORBIDDEN: it is valid, but for something else. A
read with the ticket of another space or chunk, or outside its ranges, gets the same NO_CHUNK as a chunk that does not
exist.

A chunkserver must not be able to use the tickets that it is shown to act as the user. So HELLO contains a chunk ticket
for this server, never an identity ticket. And a removed chunkserver may have kept tickets. Each of them names that
server, so all tickets that name a removed server are refused.

A revocation must work before the tickets expire. Suppose that Ann removes Bob from a space while his desktop has a
ticket with the membership epoch 7. The metaserver sends EPOCHS with 8, which becomes the *floor* of that space: tickets
with a lower epoch are refused. A floor is forgotten when all older tickets have expired.
"""

from collections.abc import Callable, Iterable
from typing import Final

from cloudverge_auth.keys import KeyRing
from cloudverge_auth.tokens import (
    CHUNK_LIFE_S,
    INVALID_MESSAGE,
    LEEWAY_S,
    ChunkTicket,
    ServerTicket,
    VerifiedTokens,
    verify_chunk,
    verify_server,
)
from cloudverge_chunkserver.appendrules import no_chunk
from cloudverge_protocol.errors import Code, Denied
from cloudverge_protocol.ids import CHUNK_BYTES, ChunkId, Epoch, ServerId, SpaceId, UserId
from cloudverge_protocol.messages import Append, Read
from cloudverge_protocol.sidecar import Header
from cloudverge_wire.limits import group_of

_TICKETS: Final = 8192
_FLOOR_LASTS_S: Final = CHUNK_LIFE_S + 2 * LEEWAY_S
_ENTRY_RIGHTS: Final = ("enter", "read", "append")


class Rights:
    """The keys and the id of this server, and the tickets that have been verified with them."""

    def __init__(self, clock: Callable[[], float]) -> None:
        self._clock = clock
        self._cluster = ""
        self._server = ServerId(0)
        self._meta = KeyRing({})
        self.removed: frozenset[int] = frozenset()  # the ids of removed chunkservers
        # the lowest valid epoch of each space, and until when it must be remembered
        self._floors: dict[SpaceId, tuple[Epoch, float]] = {}
        self._tickets = VerifiedTokens(
            lambda token, now_s: verify_chunk(self._meta, token, self._cluster, now_s), _TICKETS
        )

    def trust(self, cluster: str, server: ServerId, meta: KeyRing) -> None:
        """Use these keys from now on."""
        if (cluster, server, meta.to_public()) != (self._cluster, self._server, self._meta.to_public()):
            self._tickets.clear()
        self._cluster, self._server, self._meta = cluster, server, meta

    def raise_floors(self, spaces: Iterable[tuple[SpaceId, Epoch]]) -> None:
        """Refuse tickets of these spaces with a lower membership epoch."""
        now_s = self._clock()
        self._floors = {space: floor for space, floor in self._floors.items() if floor[1] > now_s}
        for space, epoch in spaces:
            known = self._floors.get(space)
            if known is None or known[0] < epoch:
                self._floors[space] = epoch, now_s + _FLOOR_LASTS_S

    def caller(self, token: str) -> ChunkTicket | ServerTicket:
        """The sender of a HELLO: a mount with a chunk ticket for this server, or a server."""
        try:
            ticket = self._believed(token)
        except Denied:
            server = verify_server(self._meta, token, self._cluster, self._clock())
            if server.server in self.removed:
                raise
            return server
        if not ticket.servers or ticket.right not in _ENTRY_RIGHTS:
            raise Denied(Code.UNAUTHORIZED, INVALID_MESSAGE)
        return ticket

    def _believed(self, token: str) -> ChunkTicket:
        """The claims of a chunk ticket that is valid on this server now."""
        ticket = self._tickets.verify(token, self._clock())
        floor = self._floors.get(ticket.space)
        is_over = floor is not None and ticket.membership_epoch < floor[0]
        is_over |= not self.removed.isdisjoint(ticket.servers)
        if is_over or (ticket.servers and self._server not in ticket.servers):
            raise Denied(Code.UNAUTHORIZED, INVALID_MESSAGE)
        return ticket

    def ticket(self, token: str, right: str) -> ChunkTicket:
        """The claims of a valid ticket with this right."""
        ticket = self._believed(token)
        if ticket.right != right:
            raise Denied(Code.FORBIDDEN, f"this is a ticket to {ticket.right}, not to {right}")
        return ticket

    def append(self, message: Append) -> Header:
        """Check the ticket of an append.

        Returns what it allows: the chunk, the space, the epoch and the largest size.
        """
        ticket = self.ticket(message.ticket, "append")
        if ticket.chunk != message.chunk or not ticket.chunk:
            raise Denied(Code.FORBIDDEN, "this ticket is for another chunk")
        if ticket.epoch != message.epoch:
            raise Denied(Code.FENCED, f"the ticket is of epoch {ticket.epoch}, the append of {message.epoch}")
        if ticket.places and any((p.server, p.host, p.port) not in ticket.places for p in message.onward):
            raise Denied(Code.FORBIDDEN, "the ticket does not allow the next server of this append")
        return Header(ticket.chunk, ticket.space, ticket.epoch, min(ticket.limit, CHUNK_BYTES))

    def read(self, message: Read) -> ChunkTicket:
        """Check the ticket of a read, and return its claims."""
        ticket = self.ticket(message.ticket, "read")
        if ticket.chunk not in (0, message.chunk) or not _is_within(message, ticket):
            refusal = no_chunk()
            refusal.suspicious = True
            raise refusal
        return ticket

    def control(self, token: str, *chunks: ChunkId) -> None:
        """Check a ticket of the metaserver."""
        ticket = self.ticket(token, "control")
        if ticket.chunk and any(chunk != ticket.chunk for chunk in chunks):
            raise Denied(Code.FORBIDDEN, "this ticket is for another chunk")


def caller_of(caller: object) -> tuple[UserId, int] | None:
    """The user of a connection, and the ``group_of`` its grant, for limits per user; None for servers."""
    return (caller.user, group_of(caller.grant)) if isinstance(caller, ChunkTicket) and caller.user else None


def _is_within(message: Read, ticket: ChunkTicket) -> bool:
    """Whether a read stays inside one of the ranges of the ticket. A ticket without ranges is for the whole chunk."""
    if not ticket.ranges:
        return True
    end = message.offset + message.length
    return any(
        start <= message.offset and message.length >= 0 and end <= start + length
        for start, length in ticket.ranges
    )
