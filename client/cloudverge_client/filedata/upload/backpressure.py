"""Makes writers wait while the memory for dirty bytes is full.

Uploads free memory first. Next, bytes that are in the spill file are dropped from memory. If uploads are slow,
bytes of open files are moved to the spill file, too, up to its limit. A writer waits at most ``PATIENCE_S`` without
progress. It does not wait after an upload error that a retry would meet again, or while the servers are away.
Any write that fits is admitted at once. ``starvation`` helps the writes that others keep overtaking.
"""

from collections.abc import Callable

import structlog
import trio

from cloudverge_client.filedata.upload.budget import Budget
from cloudverge_client.filedata.upload.crashcopy import Keeper
from cloudverge_client.filedata.upload.dirtyfile import DirtyFile
from cloudverge_client.filedata.upload.packer import Priority
from cloudverge_client.filedata.upload.spillroom import Claim, claim_of, reserved_memory
from cloudverge_client.filedata.upload.starvation import Loans, WaitingWrite
from cloudverge_client.filedata.upload.uploader import Uploader
from cloudverge_client.servers.contact import Contact
from cloudverge_protocol.errors import CloudVergeError, NoRoom
from cloudverge_protocol.ids import InodeId

log = structlog.get_logger(__name__)

PATIENCE_S = 20.0
STALL_S = 2.0  # after this time without progress, bytes of open files are spilled
SLOW_S = 1.0  # open files are spilled at once if uploading a full memory would take longer than this
LOOK_AGAIN_S = 0.05  # the pause after a search for spilled bytes in memory has freed too little


def _fits(check: Callable[[int, Claim], None], length: int, end: int) -> bool:
    try:
        check(length, claim_of(end))
    except NoRoom:
        return False
    return True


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
        self._loans = Loans(files)
        self.waiting = self._loans.waiting  # while any write waits, each write must call ``make``

    def has(self, ino: InodeId, length: int, end: int, lent_bytes: int = 0) -> bool:
        """Whether ``length`` more bytes of ``ino``, which reach offset ``end``, fit now."""
        count = length + reserved_memory(claim_of(end), self._budget.limit_bytes)
        if not self._budget.has_room(count, lent_bytes):
            return False
        return len(self._files) < self._files_max or ino in self._files

    def check_spill(self, length: int, end: int) -> None:
        """Raise NoRoom unless a close could spill these bytes and all earlier ones. Used while the servers are away."""
        if _fits(self._keeper.check_room, self._budget.held_bytes + length, end):
            return
        # The check above counts bytes twice that are both in memory and spilled. Spill everything, and check again.
        is_spilled = all(self._spill(file) for file in list(self._files.values()) if file.unspilled)
        self._budget.charge(-sum(self._keeper.release(file) for file in self._files.values() if file.weight))
        if not (is_spilled and _fits(self._keeper.make_room, length, end)):
            raise self._contact.out_of("written bytes")

    async def on_servers(self) -> None:
        """Wait while the servers free space for earlier bytes. Raises NoRoom if they have none to free."""
        give_up_at = trio.current_time() + PATIENCE_S
        while isinstance(stall := self._uploader.stall, NoRoom):
            if not stall.retry_after_s or trio.current_time() > give_up_at:
                raise self._uploader.last_error()
            with trio.move_on_after(STALL_S / 2):
                await self._budget.wait()

    async def make(self, ino: InodeId, length: int, end: int) -> None:
        """Wait until these bytes fit. Raises NoRoom, Denied or Unavailable."""
        write = WaitingWrite(ino, length)
        self.waiting.append(write)
        try:
            await self._wait(write, end)
        finally:
            self.waiting.remove(write)

    def _admits(self, write: WaitingWrite, end: int) -> bool:
        if self.has(write.ino, write.length, end, self._loans.lent_bytes()):
            self._loans.admitted_without_loan(write)
            return True
        return len(self._files) < self._files_max and self._loans.lend(write, self._budget.limit_bytes)

    async def _wait(self, write: WaitingWrite, end: int) -> None:
        uploader = self._uploader
        refusals, progress = uploader.refusals, uploader.progress
        stalled_at = trio.current_time()
        while not self._admits(write, end):
            uploader.press()
            for file in self._loans.borrowers():
                uploader.packer.prefer(file, Priority.LOAN)
            now = trio.current_time()
            if uploader.progress != progress:
                progress, stalled_at = uploader.progress, now
            is_away = self._contact.is_away
            is_slow = self._budget.limit_bytes > uploader.bytes_per_s * SLOW_S
            if self._release(write.length, spill_open=is_away or is_slow or now > stalled_at + STALL_S):
                continue
            if is_away:
                raise self._contact.out_of("written bytes")
            if uploader.refusals > refusals or now > stalled_at + PATIENCE_S:
                raise uploader.last_error()
            with trio.move_on_after(STALL_S / 2):
                await self._budget.wait()

    def _release(self, length: int, *, spill_open: bool) -> int:
        """Drop spilled bytes from memory. ``spill_open``: spill other bytes first. Returns the freed bytes."""
        now = trio.current_time()
        if now < self._looked_at + LOOK_AGAIN_S and not spill_open:
            return 0
        goal = max(length, self._budget.limit_bytes // 4)
        freed, may_spill = 0, spill_open
        self._keeper.end_overdraft()
        for file in list(reversed(self._files.values())):
            if may_spill and file.unspilled:
                may_spill = self._spill(file)
            freed += self._keeper.release(file) if file.weight else 0
            if spill_open and file.weight:
                self._uploader.packer.prefer_for_memory(file)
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
