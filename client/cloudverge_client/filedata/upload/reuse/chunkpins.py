"""Asks the metaserver to pin older chunks again, so that Writes may reuse their bytes, and ends these pins.

Example: Ann saves disk.img again, and most of its bytes are in chunk 7 already. Without a pin, the servers could clean
or delete chunk 7 before her new Write is committed.

A ChunkDone operation in the journal ends the pin of its chunk when it is committed, even a pin that was granted later.
So no pin is requested while a ChunkDone for that chunk is uncommitted, and no ChunkDone is written while the chunk is
in ``held``. If the answer to a request is lost, the chunk is not used. But it counts as pinned, so that a ChunkDone
later ends the pin that the metaserver may have granted.
"""

from collections.abc import Callable, Collection
from typing import Final, NamedTuple

import structlog
import trio

from cloudverge_client.filedata.interface import Sink
from cloudverge_client.filedata.upload.chunksupply import ChunkYard
from cloudverge_client.servers.metaserver import MetaClient
from cloudverge_client.servers.sessioninfo import Rights
from cloudverge_protocol.errors import CloudVergeError, Code, Unavailable
from cloudverge_protocol.ids import ChunkId
from cloudverge_protocol.messages import ChunkPin
from cloudverge_protocol.messages.chunks import PINS_AT_ONCE

# A granted pin is used this long; then the metaserver is asked again whether the chunk is healthy.
GRANTED_S: Final = 5.0
REFUSED_S: Final = 1.0
# An unused pin is ended only after this further time, so that it outlasts the pause before a failed upload is retried.
LINGER_S: Final = 3.0
HELD_MAX: Final = 128
# After other errors of a request for pins, the bytes are simply uploaded. These errors are raised, because uploading
# the bytes instead would fail, too.
AWAY: Final = (Code.FENCED, Code.UNREACHABLE, Code.TIMEOUT)

_log = structlog.get_logger()


class _Pin(NamedTuple):
    """The metaserver's answer for one chunk, valid ``until`` that time.

    ``length`` is the number of durable bytes that may be reused, or None if the chunk may not be used.
    """

    length: int | None
    until: float
    is_pinned: bool


class ChunkPins:
    """The pins for reuse. ``held`` has the chunks that were requested recently, or that landed bytes refer to."""

    def __init__(self, meta: MetaClient, rights: Rights, yard: ChunkYard, sink: Sink) -> None:
        self._meta, self._rights, self._yard, self._sink = meta, rights, yard, sink
        self.held: dict[ChunkId, _Pin] = {}
        self._asking: Collection[ChunkId] = ()

    async def ask(self, chunks: Collection[ChunkId]) -> None:
        """Pin as many of these chunks as possible. Raises if the metaserver is away, or the session has ended."""
        now, held, rights = trio.current_time(), self.held, self._rights
        wanted = [chunk for chunk in chunks if chunk in held and held[chunk].until <= now]
        if new := [chunk for chunk in chunks if chunk not in held][: HELD_MAX - len(held)]:
            wanted += set(new) - self._sink.ending_chunks(new)
        if not (wanted := wanted[:PINS_AT_ONCE]):
            return
        if rights.contact.is_away:
            raise Unavailable(Code.UNREACHABLE, "the metaserver cannot be reached")
        were_pinned = {chunk for chunk in wanted if chunk in held and held[chunk].is_pinned}
        # Count the chunks as pinned already, in case the answer is lost.
        held.update(dict.fromkeys(wanted, _Pin(None, now, is_pinned=True)))
        request = ChunkPin(rights.session, rights.incarnation, rights.lease_epoch, tuple(wanted))
        self._asking = wanted
        try:
            lengths = dict((await self._meta.pin(request)).lengths)
        except CloudVergeError as error:
            if error.code in AWAY or rights.contact.is_away:
                raise
            _log.info("chunks are not pinned", reason=error.message)
            lengths, were_pinned = {}, set(wanted)
        finally:
            self._asking = ()
        for chunk in wanted if request.incarnation == rights.incarnation else ():
            is_granted = chunk in lengths
            until = trio.current_time() + (GRANTED_S if is_granted else REFUSED_S)
            held[chunk] = _Pin(lengths.get(chunk), until, is_granted or chunk in were_pinned)

    def usable_bytes(self, chunk: ChunkId) -> int:
        """Up to which offset a Write may name this chunk now."""
        pin, chain = self.held.get(chunk), self._yard.chains.get(chunk)
        if pin is None or pin.length is None or chunk in self._yard.incomplete:
            return 0
        if chain is None:
            return pin.length
        # A chunk that we still write is usable up to its receipts, which are sent with the Write.
        return max(pin.length, chain.durable) if chain.broken is None else 0

    def end_unused(self, is_used: Callable[[ChunkId], object]) -> None:
        """End the pins that have expired and that no landed bytes need. Raises if the journal is full.

        While the servers are away, no pin is ended: the uncommitted ChunkDone would prevent a new pin at their return.
        """
        now = trio.current_time()
        for chunk, pin in () if self._rights.contact.is_away else list(self.held.items()):
            if pin.until + LINGER_S <= now and chunk not in self._asking and not is_used(chunk):
                # The uploader itself ends the pins of chunks that it has written.
                if pin.is_pinned and chunk not in self._yard.chains:
                    self._sink.chunk_done(chunk)
                del self.held[chunk]

    def reopened(self) -> None:
        """Forget all pins, because closing the old incarnation has ended them."""
        self.held = {}
