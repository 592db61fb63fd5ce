"""Makes writers wait while the memory for dirty bytes is full.

Uploads free memory first. Next, bytes that are in the spill file are dropped from memory. If uploads are slow,
bytes of open files are moved to the spill file, too, up to its limit. A writer waits at most ``PATIENCE_S`` without
progress. It does not wait after an upload error that a retry would meet again, or while the servers are away.

Uploads free memory in small steps, so the writer with the smallest writes could take all of it. Example: Ann copies
photos in writes of 256 KiB, while her editor waits to write 1 MiB. Once the copy has overtaken the editor by 1 MiB, it
must leave 1 MiB free, and the editor gets its turn. A strict order would be unfair to a program with small writes,
which would wait for 256 KiB of uploads before each of them.
"""

from dataclasses import dataclass

import structlog
import trio

from cloudverge_client.filedata.upload.budget import Budget
from cloudverge_client.filedata.upload.crashcopy import Keeper
from cloudverge_client.filedata.upload.dirtyfile import DirtyFile
from cloudverge_client.filedata.upload.spillroom import Claim, claim_of, reserved_memory
from cloudverge_client.filedata.upload.uploader import Uploader
from cloudverge_client.servers.contact import Contact
from cloudverge_protocol.errors import CloudVergeError, NoRoom
from cloudverge_protocol.ids import InodeId

log = structlog.get_logger(__name__)

PATIENCE_S = 20.0
STALL_S = 2.0  # after this time without progress, bytes of open files are spilled
SLOW_S = 1.0  # open files are spilled at once if uploading a full memory would take longer than this
LOOK_AGAIN_S = 0.05  # the pause after a search for spilled bytes in memory has freed too little


@dataclass(eq=False)
class WaitingWrite:
    """A write that has not been admitted yet."""

    length: int
    claim: Claim
    overtaken_bytes: int = 0  # of the later writes that were admitted meanwhile
    # True if only uploads of large files can free enough memory. That can take hours, because their spilled bytes are
    # sent first, so a document does not leave memory free for such a write.
    waits_for_large_files: bool = False

    def must_precede(self, later: "WaitingWrite") -> bool:
        """Whether the ``later`` write has to leave memory free for this one."""
        if self.waits_for_large_files and later.claim is Claim.SMALL:
            return False
        return self.overtaken_bytes + later.length > self.length


class Room:
    """Admits a write only if there are at most ``files_max`` dirty files, and its bytes fit the memory ``budget``."""

    def __init__(
        self,
        files: dict[InodeId, DirtyFile],
        files_max: int,
        budget: Budget,
        keeper: Keeper,
        uploader: Uploader,
        contact: Contact,
    ) -> None:
        self._contact = contact
        self._files = files
        self._files_max = files_max
        self._budget = budget
        self._keeper = keeper
        self._uploader = uploader
        self._looked_at = -1e9
        self.waiting: list[WaitingWrite] = []  # the calls of ``make``, oldest first

    def has(self, ino: InodeId, length: int, end: int) -> bool:
        """Whether ``length`` more bytes of ``ino``, which reach offset ``end``, fit now. Ask only if no write waits."""
        if not self._budget.has_room(length + reserved_memory(claim_of(end), self._budget.limit_bytes)):
            return False
        return len(self._files) < self._files_max or ino in self._files

    def check_spill(self, length: int, end: int) -> None:
        """Raise NoRoom unless a close could spill these bytes and all earlier ones. Used while the servers are away."""
        if self._fits_spill(self._budget.held_bytes + length, end):
            return
        # The check above counts bytes twice that are both in memory and spilled. Spill everything, and check again.
        is_spilled = all(self._spill(file) for file in list(self._files.values()) if file.unspilled)
        self._budget.charge(-sum(self._keeper.release(file) for file in self._files.values() if file.weight))
        if not (is_spilled and self._fits_spill(length, end)):
            raise self._contact.out_of("written bytes")

    def _fits_spill(self, length: int, end: int) -> bool:
        try:
            self._keeper.check_room(length, claim_of(end))
        except NoRoom:
            return False
        return True

    async def on_servers(self) -> None:
        """Wait while the servers free space for earlier bytes. Raises NoRoom if they have none to free."""
        give_up_at = trio.current_time() + PATIENCE_S
        while isinstance(stall := self._uploader.stall, NoRoom):
            if not stall.retry_after_s or trio.current_time() > give_up_at:
                raise self._uploader.last_error()
            with trio.move_on_after(STALL_S / 2):
                await self._budget.wait()

    async def make(self, ino: InodeId, length: int, end: int) -> None:
        """Wait until these bytes fit, and it is their turn. Raises NoRoom, Denied or Unavailable."""
        write = WaitingWrite(length, claim_of(end))
        self.waiting.append(write)
        try:
            await self._wait_for_turn(ino, write)
            for earlier in self._before(write):
                earlier.overtaken_bytes += length
        finally:
            self.waiting.remove(write)

    async def _wait_for_turn(self, ino: InodeId, write: WaitingWrite) -> None:
        uploader = self._uploader
        refusals, progress = uploader.refusals, uploader.progress
        stalled_at = trio.current_time()
        while not self._fits(ino, write, left_free=self._owed_by(write)):
            uploader.press(self._files.get(ino) if write.waits_for_large_files else None)
            now = trio.current_time()
            if uploader.progress != progress:
                progress, stalled_at = uploader.progress, now
            is_away = self._contact.is_away
            is_slow = self._budget.limit_bytes > uploader.bytes_per_s * SLOW_S
            if self._release(write.length, spill_open=is_away or is_slow or now > stalled_at + STALL_S):
                continue
            if is_away or uploader.refusals > refusals or now > stalled_at + PATIENCE_S:
                if self._fits(ino, write):  # a write must not fail only because it has let others go first
                    return
                raise self._contact.out_of("written bytes") if is_away else uploader.last_error()
            with trio.move_on_after(STALL_S / 2):
                await self._budget.wait()

    def _before(self, write: WaitingWrite) -> list[WaitingWrite]:
        return self.waiting[: self.waiting.index(write)]

    def _owed_by(self, write: WaitingWrite) -> int:
        """How much memory ``write`` must leave free for earlier writes."""
        return max((each.length for each in self._before(write) if each.must_precede(write)), default=0)

    def _fits(self, ino: InodeId, write: WaitingWrite, left_free: int = 0) -> bool:
        """Like ``has``, but the reserve for small files cannot starve large ones. Updates ``write``."""
        length, limit = write.length + left_free, self._budget.limit_bytes
        reserve = reserved_memory(write.claim, limit)
        if not self._budget.has_room(length + reserve):
            files = (file for file in self._files.values() if file.weight)
            large_bytes = sum(file.weight for file in files if claim_of(file.end) is Claim.LARGE)
            # A copy of small files keeps the reserve full. Large files may then hold as much memory as the reserve has.
            if large_bytes < reserve:
                reserve = 0
            write.waits_for_large_files = reserve > 0 or large_bytes + min(write.length, limit) > limit
            if not self._budget.has_room(length + reserve):
                return False
        return len(self._files) < self._files_max or ino in self._files

    def _release(self, length: int, *, spill_open: bool) -> int:
        """Drop spilled bytes from memory. ``spill_open``: spill other bytes first. Returns the freed bytes."""
        now = trio.current_time()
        if now < self._looked_at + LOOK_AGAIN_S and not spill_open:
            return 0
        goal = max(length, self._budget.limit_bytes // 4)
        freed = 0
        self._keeper.end_overdraft()
        for file in list(reversed(self._files.values())):
            if spill_open and file.unspilled:
                spill_open = self._spill(file)
            freed += self._keeper.release(file) if file.weight else 0
            if freed >= goal:
                break
        else:
            self._looked_at = now
        self._budget.charge(-freed)
        return freed

    def _spill(self, file: DirtyFile) -> bool:
        try:
            self._keeper.keep(file)
        except CloudVergeError as error:
            log.info("bytes of an open file could not be spilled", ino=file.ino, error=str(error))
            return False
        return True
