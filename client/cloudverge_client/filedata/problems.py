"""Collects problems with file contents for ``cv status``: bad replicas, and other messages of the last minutes.

A bad replica is also reported to the metaserver, which repairs it.
"""

import time
from collections import deque
from dataclasses import dataclass

import structlog
import trio

from cloudverge_client.servers.metaserver import MetaClient
from cloudverge_client.servers.sessioninfo import Rights
from cloudverge_protocol.errors import CloudVergeError, Refused
from cloudverge_protocol.ids import ChunkId, InodeId, ServerId
from cloudverge_protocol.messages import Damage

log = structlog.get_logger(__name__)

DAMAGE_NOTES = 64
SAME_DAMAGE_S = 60.0
NOTE_S = 600.0


@dataclass(frozen=True)
class DamageSeen:
    """A replica that returned bad bytes."""

    at_s: float
    chunk: ChunkId
    server: ServerId
    reason: str


class Troubles:
    """The list of problems. It is bounded, and repeated problems count once."""

    def __init__(self, meta: MetaClient, rights: Rights) -> None:
        self._meta = meta
        self._rights = rights
        self._damage: deque[DamageSeen] = deque(maxlen=DAMAGE_NOTES)
        self._notes: dict[str, float] = {}  # text -> when last seen
        self.failed_reads: dict[InodeId, tuple[int, float, str]] = {}  # offset, time and reason
        self.nursery: trio.Nursery  # runs the reports to the metaserver; set when the background work starts

    @property
    def damage(self) -> deque[DamageSeen]:
        """The bad replicas of the last minutes."""
        while self._damage and time.time() > self._damage[0].at_s + NOTE_S:
            self._damage.popleft()
        return self._damage

    @property
    def notes(self) -> list[str]:
        """The messages of the last minutes."""
        now = time.time()
        self._notes = {text: at for text, at in self._notes.items() if now < at + NOTE_S}
        return list(self._notes)

    def note(self, text: str) -> None:
        """Show this message in ``cv status``."""
        self._notes.pop(text, None)
        self._notes[text] = time.time()
        if len(self._notes) > DAMAGE_NOTES:
            del self._notes[next(iter(self._notes))]

    def read_failed(self, ino: InodeId, offset: int, error: CloudVergeError) -> None:
        """Note that a program could not read this file, unless the file was deleted or the mount is offline."""
        if not self._rights.contact.is_away and not isinstance(error, Refused):
            self.failed_reads[ino] = offset, time.time(), error.message
            if len(self.failed_reads) > DAMAGE_NOTES:
                del self.failed_reads[next(iter(self.failed_reads))]

    def read_succeeded(self, ino: InodeId, offset: int, length: int) -> None:
        """Forget a failure in this range."""
        if ino in self.failed_reads and offset <= self.failed_reads[ino][0] < offset + length:
            del self.failed_reads[ino]

    def unreadable(self) -> dict[InodeId, str]:
        """The failed reads of the last minutes."""
        since = time.time() - NOTE_S
        self.failed_reads = {ino: each for ino, each in self.failed_reads.items() if each[1] > since}
        return {ino: reason for ino, (_, _, reason) in self.failed_reads.items()}

    def saw_damage(self, chunk: ChunkId, server: ServerId, reason: str) -> None:
        """A replica returned bad bytes: list it, and report it to the metaserver in the background."""
        now = time.time()
        if any(
            (seen.chunk, seen.server) == (chunk, server) and now < seen.at_s + SAME_DAMAGE_S
            for seen in self.damage
        ):
            return
        self.damage.append(DamageSeen(now, chunk, server, reason))
        self.nursery.start_soon(self._report, chunk, server)

    async def _report(self, chunk: ChunkId, server: ServerId) -> None:
        try:
            await self._meta.damage(Damage(self._rights.space, chunk, server))
        except CloudVergeError as error:
            log.info("damage could not be reported", chunk=chunk, server=server, error=str(error))
