"""Reads bytes of chunks from the running chunkservers, from any replica, and verifies them (I5, I20)."""

import asyncio
import time
from collections.abc import Awaitable, Callable, Collection
from dataclasses import dataclass, field
from typing import Final

from msgspec.structs import replace

from cloudverge_metaserver.access.tickets import TicketDesk
from cloudverge_metaserver.chunks.connections import Links
from cloudverge_metaserver.publiclinks.filereader import verified
from cloudverge_offsite.comparing import reply_differs
from cloudverge_offsite.needs import Need
from cloudverge_protocol.errors import ChunkFault, CloudVergeError, Code, Denied, Unavailable
from cloudverge_protocol.ids import BLOCK_BYTES, ChunkId, ServerId, SpaceId
from cloudverge_protocol.messages import Place, Read
from cloudverge_protocol.ranges import Range, Ranges, merged, windows, without

READ_BYTES: Final = 1024 * 1024
READ_WITHIN_S: Final = 30.0
PATIENCE_S: Final = 20.0  # a chunkserver that was only restarted is back by then
AGAIN_S: Final = 1.0
LEFT_OUT_S: Final = 60.0  # then a server that is away can delay a read again
_OF_A_BLOCK: Final = (Code.DAMAGED, Code.BAD_CHECKSUM)

Locate = Callable[[SpaceId, ChunkId], Awaitable[Collection[Place]]]


@dataclass
class _Search:
    """One read: where the chunk is, and what was found so far."""

    need: Need
    places: Collection[Place]
    parts: dict[Range, memoryview] = field(default_factory=dict)


class ClusterReader:
    """``locate`` is asked again after each failure, because repair moves replicas."""

    def __init__(self, links: Links, desk: TicketDesk, locate: Locate) -> None:
        self._links, self._desk, self._locate = links, desk, locate
        self._failing: set[ServerId] = set()  # asked last
        self._left_out: dict[ServerId, float] = {}  # until when

    async def read(self, need: Need, ranges: Ranges) -> tuple[list[Range], bytes]:
        """The part of these ranges that some replica has, and its bytes."""
        search = _Search(need, await self._locate(need.space, need.chunk))
        todo = [*windows(ranges, READ_BYTES)]
        while todo:
            lacking, faults = await self._patiently(search, window := todo.pop(0))
            if faults.intersection(_OF_A_BLOCK) and len([*windows(window, BLOCK_BYTES)]) > 1:
                todo[:0] = windows(lacking, BLOCK_BYTES)  # each replica may have other good blocks
        parts = sorted(search.parts.items())
        return merged(each for each, _ in parts), b"".join(data for _, data in parts)

    async def _patiently(self, search: _Search, window: Ranges) -> tuple[Ranges, set[Code]]:
        """Returns the bytes that no replica gave, and the reasons of those that answered."""
        failed_s: dict[ServerId, float] = {}  # the first failure of each server that is worth another try
        while True:
            window, faults = await self._from_each(search, window, failed_s)
            if not window:
                return window, faults
            before, search.places = search.places, await self._locate(search.need.space, search.need.chunk)
            if {*search.places} == {*before}:
                if not any(place.server in failed_s for place in before):
                    return window, faults
                await asyncio.sleep(AGAIN_S)

    async def _from_each(
        self, search: _Search, window: Ranges, failed_s: dict[ServerId, float]
    ) -> tuple[Ranges, set[Code]]:
        faults = set[Code]()
        for place in sorted(search.places, key=lambda place: place.server in self._failing):
            server, first_s = place.server, failed_s.pop(place.server, None)
            if not window or time.monotonic() < self._left_out.get(server, 0.0):
                continue
            try:
                parts = await self._from(place, search.need, window)
            except (Unavailable, Denied):  # Denied: the signing key has just changed
                self._failing.add(server)
                now_s = time.monotonic()  # one read can take longer than all patience
                if first_s is None or now_s < first_s + PATIENCE_S:
                    failed_s[server] = now_s if first_s is None else first_s
                else:
                    self._left_out[server] = now_s + LEFT_OUT_S
                continue
            except CloudVergeError as error:
                faults.add(error.code)
            else:
                search.parts |= parts
                window = without(window, [*parts])
            self._failing.discard(server)
        return window, faults

    async def _from(self, place: Place, need: Need, window: Ranges) -> dict[Range, memoryview]:
        """The bytes of the window, without those that were cleaned on this server or that a restore has lacked."""
        first, length = window[0][0], window[-1][1] - window[0][0]
        ticket = self._desk.read_one(need.space, need.chunk, (place.server,), time.time())
        reply, body = await self._links.read(place, Read(ticket, need.chunk, first, length), READ_WITHIN_S)
        data = verified(replace(reply, unused=()), body, first, length)
        if reply_differs(need.identity.digest, reply, len(body)):
            raise ChunkFault(Code.CONFLICT, "this copy has other contents")
        return {
            (start, end): data[start - first : end - first]
            for start, end in without(window, merged(reply.unused))
        }
