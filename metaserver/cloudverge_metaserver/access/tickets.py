"""Signs tickets: rights to chunks for mounts, and this server's own identity for chunkservers.

A chunkserver must not be able to use a ticket anywhere else. So a ticket names either one server, or one chunk and its
servers.

A mount's ticket copies the membership epoch from the user's identity ticket, so that chunkservers can refuse it after a
revocation has raised the epoch. If a grant has an expiry time (``Identity.until``), its tickets expire by then.

Signing takes 50 us, so read tickets are kept for a while per session and server. The caller passes the time. The caches
are bounded; the oldest entries are removed first.
"""

from collections.abc import Sequence
from typing import Final

from cachetools import FIFOCache

from cloudverge_auth.keys import SigningKey
from cloudverge_auth.tokens import (
    CHUNK_LIFE_S,
    ChunkTicket,
    Identity,
    Right,
    ServerTicket,
    sign_chunk,
    sign_server,
)
from cloudverge_protocol.ids import ID_MAX, ChunkId, Epoch, Incarnation, ServerId, SessionId, SpaceId
from cloudverge_protocol.messages import Place

KEEP_S: Final = 10.0
_CACHED_MAX: Final = 4096
ANY_SPACE: Final = SpaceId(0)
ALWAYS: Final = Epoch(ID_MAX)  # no revocation applies to our own requests


class TicketDesk:
    """Signs for one cluster with its current key."""

    def __init__(self, key: SigningKey, cluster: str) -> None:
        self.key, self._cluster = key, cluster
        self._read: FIFOCache[tuple[int, ...], tuple[str, float]] = FIFOCache(_CACHED_MAX)
        self._own: dict[str, tuple[str, float]] = {}

    def use(self, key: SigningKey) -> None:
        """Sign with this key from now on, and give out no cached ticket of another key."""
        if key.kid != self.key.kid:
            self.key = key
            self._read.clear()
            self._own.clear()

    def read(
        self, identity: Identity, session: SessionId, server: ServerId, now_s: float
    ) -> tuple[str, float]:
        """A ticket to read any chunk of the caller's space on ``server``, and for how long it is still valid.

        For a caller who may not see the history (a guest, or a member who may only read), this ticket only opens the
        connection, and each read needs a range ticket (see ``rangetickets``).
        """
        epoch, until = identity.membership_epoch, identity.until
        key = (
            identity.space,
            identity.user,
            identity.grant,
            session,
            server,
            epoch,
            until,
            identity.sees_past,
        )
        known = self._read.get(key)
        if known is None or not 0 <= now_s - known[1] < KEEP_S:
            right: Right = "read" if identity.sees_past else "enter"
            claims = ChunkTicket(
                right,
                identity.space,
                servers=(server,),
                session=session,
                membership_epoch=epoch,
                user=identity.user,
                grant=identity.grant,
            )
            known = (sign_chunk(self.key, self._cluster, claims, now_s, until), now_s)
            self._read[key] = known
        return known[0], life_left_s(known[1], now_s, until)

    def ranges(
        self,
        identity: Identity,
        chunk: ChunkId,
        servers: Sequence[ServerId],
        ranges: tuple[tuple[int, int], ...],
        now_s: float,
    ) -> str:
        """A ticket to read these bytes of ``chunk`` on its servers."""
        claims = ChunkTicket(
            "read",
            identity.space,
            chunk,
            servers=tuple(servers),
            membership_epoch=identity.membership_epoch,
            ranges=ranges,
            user=identity.user,
            grant=identity.grant,
        )
        return sign_chunk(self.key, self._cluster, claims, now_s, identity.until)

    def append(
        self,
        identity: Identity,
        chunk: ChunkId,
        epoch: Epoch,
        limit: int,
        places: Sequence[Place],
        session: SessionId,
        incarnation: Incarnation,
        now_s: float,
    ) -> str:
        """A ticket to append to one chunk on its servers. The bytes may be forwarded only to these ``places``."""
        claims = ChunkTicket(
            "append",
            identity.space,
            chunk,
            epoch,
            limit,
            tuple(place.server for place in places),
            session,
            incarnation,
            identity.membership_epoch,
            places=tuple((place.server, place.host, place.port) for place in places),
            user=identity.user,
            grant=identity.grant,
        )
        return sign_chunk(self.key, self._cluster, claims, now_s, identity.until)

    def read_one(self, space: SpaceId, chunk: ChunkId, servers: Sequence[ServerId], now_s: float) -> str:
        """This server's own ticket to read ``chunk``, for a copy or for a download."""
        claims = ChunkTicket("read", space, chunk, servers=tuple(servers), membership_epoch=ALWAYS)
        return sign_chunk(self.key, self._cluster, claims, now_s)

    def control(self, server: ServerId, now_s: float) -> str:
        """This server's own ticket to seal, verify, copy and remove replicas on ``server``."""
        claims = ChunkTicket("control", ANY_SPACE, servers=(server,))
        return sign_chunk(self.key, self._cluster, claims, now_s)

    def own(self, subject: str, now_s: float) -> str:
        """A ticket that proves the identity of the server ``subject``, and is valid for at least another minute."""
        known = self._own.get(subject)
        if known is None or not 0 <= now_s - known[1] < 60:
            if len(self._own) > _CACHED_MAX:
                self._own.clear()
            claims = ServerTicket(subject)
            known = self._own[subject] = (sign_server(self.key, self._cluster, claims, now_s), now_s)
        return known[0]


def life_left_s(signed_at_s: float, now_s: float, until: int = 0) -> float:
    """For how long a chunk ticket signed at that time may still be used, minus a small reserve."""
    end_s = min(signed_at_s + CHUNK_LIFE_S, until) if until else signed_at_s + CHUNK_LIFE_S
    return max(0.0, end_s - now_s - 2.0)
