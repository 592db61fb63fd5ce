"""Reads bytes of chunks from the running chunkservers, from any replica, and verifies them (I5, I20).

A backup should neither become incomplete because a chunkserver restarts, nor wait at every read for one that is
switched off. So each server is in one of three states:

- normal: it is asked in the order that the database gives.
- failing: its last request has failed. It is asked last, and retried for ``PATIENCE_S`` if no other has the bytes.
- left out: it has failed for all of that time, and is not asked for ``LEFT_OUT_S``.

For example, report.odt is on the servers A and B. If A is down, B answers, and later reads begin with B. If A has a
damaged first block and B a damaged second one, the range is read again block by block, and the backup gets the whole
file. Bytes that no replica has are missing from the result; they raise no error.
"""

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
# How long a failing chunkserver is retried. This is long enough for a restart.
PATIENCE_S: Final = 20.0
AGAIN_S: Final = 1.0
# How long a chunkserver is skipped after ``PATIENCE_S`` has run out, so that it does not delay every read.
LEFT_OUT_S: Final = 60.0
_OF_A_BLOCK: Final = (Code.DAMAGED, Code.BAD_CHECKSUM)

Locate = Callable[[SpaceId, ChunkId], Awaitable[Collection[Place]]]


@dataclass
class _Search:
    """The state of one read: the servers that have the chunk, and the bytes that were found so far."""

    need: Need
    places: Collection[Place]
    parts: dict[Range, memoryview] = field(default_factory=dict)


class ClusterReader:
    """Reads for one backup. It calls ``locate`` again after each failure, because repair moves replicas."""

    def __init__(self, links: Links, desk: TicketDesk, locate: Locate) -> None:
        self._links, self._desk, self._locate = links, desk, locate
        self._failing: set[ServerId] = set()  # these servers are asked last
        self._left_out: dict[ServerId, float] = {}  # until when each server is skipped

    async def read(self, need: Need, ranges: Ranges) -> tuple[list[Range], bytes]:
        """Returns the parts of these ranges that some replica has, and their bytes one after the other."""
        search = _Search(need, await self._locate(need.space, need.chunk))
        todo = [*windows(ranges, READ_BYTES)]
        while todo:
            lacking, faults = await self._patiently(search, window := todo.pop(0))
            if faults.intersection(_OF_A_BLOCK) and len([*windows(window, BLOCK_BYTES)]) > 1:
                todo[:0] = windows(lacking, BLOCK_BYTES)  # each replica may have other good blocks
        parts = sorted(search.parts.items())
        return merged(each for each, _ in parts), b"".join(data for _, data in parts)

    async def _patiently(self, search: _Search, window: Ranges) -> tuple[Ranges, set[Code]]:
        """Read a window (the ranges for one request), with retries.

        Returns the ranges that no replica gave, and the codes of the refusals.
        """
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
            except Unavailable, Denied:
                # Denied is worth a retry, too: the server may not know a new signing key yet.
                self._failing.add(server)
                # ``PATIENCE_S`` counts from the end of the first failed request. One request can take longer than that,
                # and the server would then get no retry.
                now_s = time.monotonic()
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
        """Read a window from one server, and verify it.

        The result omits the ranges that the server reports as unused: they were cleaned, or a restore lacked them.
        """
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
