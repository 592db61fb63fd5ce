"""Reads bytes of chunks from the running chunkservers, from any replica, and verifies them (I5, I20)."""

import asyncio
import time
from collections.abc import Awaitable, Callable, Collection
from typing import Final

from msgspec.structs import replace

from cloudverge_metaserver.access.tickets import TicketDesk
from cloudverge_metaserver.chunks.connections import Links
from cloudverge_metaserver.publiclinks.filereader import verified
from cloudverge_offsite.comparing import reply_differs
from cloudverge_offsite.needs import Need
from cloudverge_offsite.ranges import Range, Ranges, merged, windows
from cloudverge_protocol.errors import ChunkFault, CloudVergeError, Code, Denied, Unavailable
from cloudverge_protocol.ids import BLOCK_BYTES, ChunkId, ServerId, SpaceId
from cloudverge_protocol.messages import Place, Read

READ_BYTES: Final = 1024 * 1024
READ_WITHIN_S: Final = 30.0
PATIENCE_S: Final = 20.0  # a chunkserver that was only restarted is back by then
AGAIN_S: Final = 1.0
LEFT_OUT_S: Final = 60.0  # a server that is away delays one read in this time
_OF_A_BLOCK: Final = (Code.DAMAGED, Code.BAD_CHECKSUM, Code.MOVED)

Locate = Callable[[SpaceId, ChunkId], Awaitable[Collection[Place]]]


class ClusterReader:
    """``locate`` is asked again after each failure, because repair moves replicas."""

    def __init__(self, links: Links, desk: TicketDesk, locate: Locate) -> None:
        self._links, self._desk, self._locate = links, desk, locate
        self._away: dict[ServerId, tuple[float, float]] = {}  # its first and its last failure

    async def read(self, need: Need, ranges: Ranges) -> tuple[list[Range], bytes]:
        """The part of these ranges that some replica has, and its bytes."""
        places, found = await self._locate(need.space, need.chunk), list[Range]()
        parts, todo = list[memoryview](), [*windows(ranges, READ_BYTES)]
        while todo:
            window = todo.pop(0)
            data, faults = await self._from_any(need, window, places)
            while data is None:
                before, places = places, await self._locate(need.space, need.chunk)
                if {*places} == {*before}:
                    if not any(map(self._may_return, places)):
                        break
                    await asyncio.sleep(AGAIN_S)
                data, faults = await self._from_any(need, window, places)
            if data is not None:
                found += window
                parts += data
            elif faults.intersection(_OF_A_BLOCK) and len(blocks := [*windows(window, BLOCK_BYTES)]) > 1:
                todo[:0] = blocks  # each replica may have other good blocks
        return merged(found), b"".join(parts)

    def _may_return(self, place: Place) -> bool:
        return place.server in self._away and time.monotonic() < self._away[place.server][0] + PATIENCE_S

    async def _from_any(
        self, need: Need, window: Ranges, places: Collection[Place]
    ) -> tuple[list[memoryview] | None, set[Code]]:
        faults = set[Code]()
        for place in sorted(places, key=lambda place: place.server in self._away):
            now_s, away = time.monotonic(), self._away.get(place.server)
            if away and not self._may_return(place) and now_s < away[1] + LEFT_OUT_S:
                continue
            try:
                data = await self._from(place, need, window)
            except (Unavailable, Denied):  # Denied: the signing key has just changed
                failed_s = time.monotonic()  # the read may have taken longer than all patience
                self._away[place.server] = away[0] if away else failed_s, failed_s
            except CloudVergeError as error:
                self._away.pop(place.server, None)
                faults.add(error.code)
            else:
                self._away.pop(place.server, None)
                return data, faults
        return None, faults

    async def _from(self, place: Place, need: Need, window: Ranges) -> list[memoryview]:
        first, length = window[0][0], window[-1][1] - window[0][0]
        ticket = self._desk.read_one(need.space, need.chunk, (place.server,), time.time())
        reply, body = await self._links.read(place, Read(ticket, need.chunk, first, length), READ_WITHIN_S)
        data = verified(replace(reply, unused=()), body, first, length)  # the gaps may have been cleaned
        if reply_differs(need.identity.digest, reply, len(body)):
            raise ChunkFault(Code.CONFLICT, "this copy has other contents")
        if not all(reply.has_all(start, end) for start, end in window):
            raise ChunkFault(Code.MOVED, "these bytes were cleaned")
        return [data[start - first : end - first] for start, end in window]
