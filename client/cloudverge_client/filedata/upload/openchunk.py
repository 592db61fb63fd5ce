"""One open chunk that receives appends, with its receipts. It is called a ``Chain``, because its servers forward the
bytes to each other.

A *parcel* is the bytes of one append. Several appends are in progress at once. They are sent in the order of their
offsets, and replies arrive in any order. A byte is durable when each replica of the chunk has sent a receipt for a
length that covers it. After any failure, the chain is *broken* for ever: nothing is appended to the chunk again, later
replies are ignored, and bytes that are not durable go to another chunk.

Example: Ann's laptop has appended 6 MiB. Server 1 has sent a receipt for 6 MiB, and server 2 for 4 MiB. So 4 MiB are
durable. If server 2 fails now, the last 2 MiB are sent again to another chunk.

Pure, except for ``Chain.append``, which makes the call.
"""

from collections import deque
from collections.abc import Sequence

import trio

from cloudverge_client.filedata.buffers import body_crcs
from cloudverge_client.filedata.interface import MAX_EXTENTS
from cloudverge_client.filedata.upload.dirtyfile import DirtyFile
from cloudverge_client.filedata.upload.packer import Parcel
from cloudverge_client.filedata.upload.pieces import Landing
from cloudverge_client.servers.connection import Connection
from cloudverge_protocol.checksum import Buffer
from cloudverge_protocol.errors import ChunkFault, CloudVergeError, Code, class_of, make_error
from cloudverge_protocol.inodes import Extent, Extents
from cloudverge_protocol.messages import Append, AppendReply, ChunkGrant, FrameType, Receipt

# A chunk counts as full when less than this is left, or less than a quarter of a small chunk.
RETIRE_BYTES = 256 * 1024
# The largest append for which an fsync may send a proposal. It is small, because other commits wait behind a proposal
# until its bytes have arrived (I29).
PROPOSED_BYTES_MAX = 128 * 1024
APPEND_TIMEOUT_S = 6.0  # an append fails after this time without progress


class Chain:
    """The right to append to one chunk. ``purpose`` selects the connection that all its appends use."""

    def __init__(self, grant: ChunkGrant, purpose: str = "") -> None:
        self.grant = grant
        self.purpose = purpose
        self.end = 0  # the offset of the next append
        self.sync_end = 0  # receipts were requested up to this offset
        self.durable = 0  # every replica has sent receipts up to this offset
        self.receipts: tuple[Receipt, ...] = ()
        self.parcels: deque[Parcel] = deque()  # sent, but not durable yet
        self.broken: CloudVergeError | None = None
        self.failed_server = 0  # the server that caused the failure, or 0
        self.retired = False  # full or broken: no further append
        self.sealed = False
        # Exists while an append is in progress that was sent before the answer to HELLO, the request that shows the
        # connection's ticket. Later appends wait for this event.
        self.lone_append: trio.Event | None = None
        self._acked: dict[int, Receipt] = {}

    @property
    def room(self) -> int:
        """Bytes that may still be appended."""
        return self.grant.limit - self.end

    def is_full_with(self, more: int = 0) -> bool:
        """Whether the chunk counts as full once ``more`` bytes have been appended."""
        return self.room - more < min(RETIRE_BYTES, self.grant.limit // 4)

    @property
    def unasked(self) -> int:
        """Sent bytes for which no receipt was requested yet."""
        return self.end - self.sync_end

    def begin(self, parcel: Parcel | None, sync: bool) -> int:
        """Reserve the offsets of a parcel in the chunk (None: an empty append that only requests receipts)."""
        offset = self.end
        if parcel is not None:
            self.end = parcel.end = offset + parcel.length
            self.parcels.append(parcel)
        if sync:
            self.sync_end = self.end
        return offset

    async def append(
        self, connection: Connection, ticket: str, offset: int, body: Sequence[Buffer], sync: bool
    ) -> None:
        """Send ``body`` at the offset from ``begin``. If it raises, ``failed_server`` names the server.

        The request is sent before the first suspension, so that no later append of this chain can overtake it.
        """
        grant = self.grant
        request = Append(
            ticket, grant.chunk, grant.epoch, offset, tuple(body_crcs(body, offset)), sync, grant.places[1:]
        )
        end = offset + sum(map(len, body))
        try:
            reply, _ = await connection.call(FrameType.APPEND, request, body, timeout_s=APPEND_TIMEOUT_S)
        except CloudVergeError as error:
            if blames_server(error):
                self.failed_server = grant.places[0].server
            raise
        assert isinstance(reply, AppendReply)
        self.acknowledge(reply, end)

    def acknowledge(self, reply: AppendReply, end: int) -> None:
        """Count the receipts of a reply. Raises if the append did not reach ``end`` on every server."""
        if reply.failed or reply.code:
            self.failed_server = reply.failed
            code = reply.code or Code.UNAVAILABLE
            raise make_error(code, reply.message or f"chunkserver {reply.failed} could not append")
        if reply.length < end:
            raise ChunkFault(Code.GAP, f"chunk {self.grant.chunk} ends at {reply.length}, not at {end}")
        if self.broken is None and reply.receipts:
            self._count(reply.receipts)

    def _count(self, receipts: Sequence[Receipt]) -> None:
        grant = self.grant
        for receipt in receipts:
            known = self._acked.get(receipt.server)
            if (receipt.chunk, receipt.epoch) == (grant.chunk, grant.epoch) and (
                known is None or known.length < receipt.length
            ):
                self._acked[receipt.server] = receipt
        held = [self._acked.get(place.server) for place in grant.places]
        proofs = tuple(receipt for receipt in held if receipt is not None)
        if len(proofs) == len(held):
            self.receipts = proofs
            self.durable = min(receipt.length for receipt in proofs)

    def extents_in_flight(self, file: DirtyFile) -> Extents:
        """The extents of the next Write of ``file``, if the only unanswered append is small and has all its dirty
        bytes. Otherwise none.
        """
        if len(self.parcels) != 1 or self.unasked or self.end - self.durable > PROPOSED_BYTES_MAX:
            return ()
        parcel, extents = self.parcels[0], list[Extent]()
        places = [place for each, own in landings(parcel) if each is file for place in own]
        if [(piece.start, piece.end, piece.flight) for piece in file] != [
            (start, end, parcel.flight) for start, end, _ in places
        ]:
            return ()
        for start, end, at in places:
            joined = extents.pop().length if extents and extents[-1].end == start else 0
            extents.append(Extent(start - joined, joined + end - start, self.grant.chunk, at - joined))
        return tuple(extents) if len(extents) <= MAX_EXTENTS else ()

    def arrived(self) -> list[Parcel]:
        """The parcels that have become durable since the last call, in order."""
        home: list[Parcel] = []
        while self.parcels and self.parcels[0].end <= self.durable:
            home.append(self.parcels.popleft())
        return home

    def abandon(self, error: CloudVergeError) -> list[Parcel]:
        """Break the chain. Returns the parcels that are not durable."""
        self.broken = self.broken or error
        self.retired = True
        lost = list(self.parcels)
        self.parcels.clear()
        return lost


def blames_server(error: CloudVergeError) -> bool:
    """Whether the server caused a failed call, and not our rights or the state of this chunk."""
    return class_of(error.code) not in _OUR_OWN and error.code not in _OF_THE_CHUNK


_OUR_OWN = {class_of(Code.UNAUTHORIZED), class_of(Code.BAD_REQUEST)}
_OF_THE_CHUNK = {Code.SEALED, Code.CONFLICT, Code.GAP, Code.CHUNK_FULL, Code.NO_CHUNK}


def landings(parcel: Parcel) -> list[tuple[DirtyFile, list[Landing]]]:
    """The offsets in the chunk for all ranges of a parcel."""
    at = parcel.end - parcel.length
    result = []
    for file, taken in parcel.items:
        places = []
        for start, end, _ in taken:
            places.append(Landing(start, end, at))
            at += end - start
        result.append((file, places))
    return result
