"""The requests with which the jobs for buckets ask gateways and chunkservers about one chunk."""

import time
from collections.abc import Sequence
from itertools import batched
from typing import Final

from cloudverge_metaserver.access.tickets import TicketDesk
from cloudverge_metaserver.chunks.connections import Links
from cloudverge_protocol.ids import OBJECTS_AT_ONCE, ChunkId
from cloudverge_protocol.messages import (
    BucketList,
    BucketListed,
    BucketMark,
    BucketMarked,
    Empty,
    FrameType,
    Place,
    ReplicaDelete,
    ReplicaStat,
    ReplicaState,
    ReplicaStates,
    ReplicaVerified,
    ReplicaVerify,
)

ASK_WITHIN_S: Final = 60.0
TRANSFER_WITHIN_S: Final = 700.0  # longer than a gateway's own time limit for a transfer


class Calls:
    """Sends these requests. All methods raise the error that the server answers, or Unavailable."""

    def __init__(self, links: Links, desk: TicketDesk) -> None:
        self.links, self.desk = links, desk

    def _ticket(self, place: Place) -> str:
        return self.desk.control(place.server, time.time())

    async def states(self, place: Place, chunks: Sequence[ChunkId]) -> list[ReplicaState]:
        """What a server has of these chunks."""
        found = list[ReplicaState]()
        for part in batched(chunks, OBJECTS_AT_ONCE):
            request = ReplicaStat(self._ticket(place), part)
            reply = await self.links.call(place, FrameType.REPLICA_STAT, request, ReplicaStates, ASK_WITHIN_S)
            found += reply.states
        return found

    async def verify(self, place: Place, chunk: ChunkId) -> ReplicaVerified:
        """Have a server read all of its copy."""
        request = ReplicaVerify(self._ticket(place), chunk)
        return await self.links.call(
            place, FrameType.REPLICA_VERIFY, request, ReplicaVerified, TRANSFER_WITHIN_S
        )

    async def delete(self, gateway: Place, chunks: Sequence[ChunkId]) -> None:
        """Delete at most ``OBJECTS_AT_ONCE`` objects."""
        request = ReplicaDelete(self._ticket(gateway), tuple(chunks))
        await self.links.call(gateway, FrameType.REPLICA_DELETE, request, Empty, ASK_WITHIN_S)

    async def mark(self, gateway: Place, expected: str, new: str) -> str:
        """Return the database mark that the bucket had.

        If it equals ``expected``, and ``new`` is not empty, the gateway replaces it by ``new``.
        """
        request = BucketMark(self._ticket(gateway), expected, new)
        return (
            await self.links.call(gateway, FrameType.BUCKET_MARK, request, BucketMarked, ASK_WITHIN_S)
        ).mark

    async def listing(self, gateway: Place, after: ChunkId) -> dict[ChunkId, int]:
        """One page of the bucket's listing: the sizes of the objects that follow the chunk ``after``."""
        request = BucketList(self._ticket(gateway), after)
        reply = await self.links.call(gateway, FrameType.BUCKET_LIST, request, BucketListed, ASK_WITHIN_S)
        return dict(reply.objects)


def is_whole(verified: ReplicaVerified, length: int) -> bool:
    """Whether a copy has all bytes of a chunk that is sealed at this length."""
    return not verified.bad and verified.length >= length
