"""Keeps a waiting write from starving while others take all memory that uploads free. Pure.

Uploads free the memory for dirty bytes in small steps, so the program with the smallest writes gets all of it. Making
that program wait would not do: it may be an editor, and the write before it may wait for hours behind a film. So nobody
is held back. A starving write gets a small *loan* of memory above the limit, which does not count for other writers.

Example: Ann copies photos in writes of 256 KiB, while her editor waits to write 1 MiB of report.odt. When four writes
of the copy have overtaken the editor, report.odt gets a loan. The loan ends when these bytes have left the memory.
"""

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Final

from cloudverge_client.filedata.upload.dirtyfile import DirtyFile
from cloudverge_protocol.ids import InodeId

# A file may borrow this part of the memory limit, or one write if that is more. A loan for a single write would let a
# program with writes of 4 KiB wait for an upload after each of them.
LOAN_PART: Final = 1 / 48
LOANS_MAX: Final = 8  # a larger loan counts as several


@dataclass(eq=False)
class WaitingWrite:
    """A write that waits for memory."""

    ino: InodeId
    length: int


@dataclass
class _Loan:
    taken_bytes: int = 0
    held_bytes: int = 0  # the part of ``taken_bytes`` that may still be in memory


class Loans:
    """The waiting writes, and the memory that is lent to their ``files``."""

    def __init__(self, files: Mapping[InodeId, DirtyFile]) -> None:
        self._files = files
        self._loans: dict[InodeId, _Loan] = {}
        self.waiting: list[WaitingWrite] = []  # oldest first
        # The bytes that have overtaken a waiting write since the last loan, less the later writes of borrowers. So
        # loans get at most half of the uploads, and cannot starve the writers that fit.
        self._credit_bytes = 0

    def lent_bytes(self) -> int:
        """How much of the used memory is lent. Ends the loans of files that use none any more."""
        for ino, loan in list(self._loans.items()):
            loan.held_bytes = min(loan.held_bytes, self._memory_of(ino))
            if not loan.held_bytes:
                del self._loans[ino]
        return sum(loan.held_bytes for loan in self._loans.values())

    def lend(self, write: WaitingWrite, limit_bytes: int) -> bool:
        """Lend memory for a write that does not fit, if its file starves. Returns whether it may be stored now."""
        loan_bytes = limit_bytes * LOAN_PART
        if (loan := self._loans.get(write.ino)) is not None:
            if loan.taken_bytes >= loan_bytes:
                return False
            self._credit_bytes -= write.length
        else:
            count = sum(max(1, each.held_bytes / loan_bytes) for each in self._loans.values())
            if self._credit_bytes < write.length or count >= LOANS_MAX or write is not self._next_borrower():
                return False
            loan = self._loans[write.ino] = _Loan()
            self._credit_bytes = 0
        loan.taken_bytes += write.length
        loan.held_bytes += write.length
        return True

    def borrowers(self) -> list[DirtyFile]:
        """The files with a loan that a short upload would end, because they have no earlier bytes in the spill."""
        files = (self._files[ino] for ino in self._loans if ino in self._files)
        return [file for file in files if file.unsent <= file.weight]

    def admitted_without_loan(self, write: WaitingWrite) -> None:
        """Count the bytes of a write that fits, if it overtakes another one."""
        if write is not self.waiting[0]:
            self._credit_bytes += write.length

    def _next_borrower(self) -> WaitingWrite | None:
        # A file that has bytes in memory waits for their upload. It would only keep a loan from other files.
        return next((write for write in self.waiting if not self._memory_of(write.ino)), None)

    def _memory_of(self, ino: InodeId) -> int:
        file = self._files.get(ino)
        return 0 if file is None else file.weight
