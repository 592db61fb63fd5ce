"""Answers the questions of a plan (``journal/merging``) that need the servers: contents, and new ids.

A plan cannot wait. So it gets a cautious answer at first, and is made again when the true one is known.
"""

from typing import Final

from cloudverge_client.operations.context import Core
from cloudverge_protocol.errors import CloudVergeError
from cloudverge_protocol.ids import InodeId
from cloudverge_protocol.moments import PRESENT_END

STEP_BYTES: Final = 1024 * 1024

# A file of others, with a text that it may contain, or with an own file and its ctime.
Question = tuple[int, bytes | int, int]


class MergeFacts:
    """Implements ``Facts``."""

    def __init__(self, core: Core, label: bytes) -> None:
        self._core, self.label, self.now_ns = core, label, 0
        self._answers: dict[Question, bool] = {}
        self._asked: set[Question] = set()
        self._ids: list[int] = []
        self._used = 0
        self._open: dict[int, bool] = {}

    def begin(self) -> None:
        """A new plan begins."""
        self._asked, self._used = set(), 0
        self._open, self.now_ns = self._core.handles.open_files(), self._core.clock_ns()

    def is_open(self, ino: int) -> bool:
        """Whether a program has the file open."""
        return ino in self._open

    def is_written(self, ino: int) -> bool:
        """Whether a program can still write to the file."""
        return self._open.get(ino, False)

    def new_id(self) -> int:
        """An id that is valid if ``had_ids``."""
        self._used += 1
        return self._ids[self._used - 1] if self._used <= len(self._ids) else PRESENT_END - self._used

    async def had_ids(self) -> bool:
        """Whether there were enough ids for the last plan. There are for the next one."""
        lacking = self._used - len(self._ids)
        for _ in range(lacking):
            await self._core.rights.ensure_ids(1)
            self._ids.append(self._core.rights.take_id())
        return lacking <= 0

    def has_same_bytes(self, own: int, other: int) -> bool:
        """Whether two files of one size are equal."""
        return self._answer((other, own, self._core.shown(self._core.row(own)).ctime_ns))

    def contains(self, other: int, text: bytes) -> bool:
        """Whether a file of others contains this text."""
        return self._answer((other, text, 0))

    def _answer(self, question: Question) -> bool:
        if question not in self._answers:
            self._asked.add(question)
        return self._answers.get(question, False)

    @property
    def has_questions(self) -> bool:
        """Whether the last plan needs ``find_out``."""
        return bool(self._asked)

    async def find_out(self) -> None:
        """Read the files. If one cannot be read, both versions are kept."""
        core, others = self._core, {other for other, _, _ in self._asked}
        await core.writer.drop(others - core.pendings.keys(), set())  # the rows may be of an earlier version
        await core.loader.inodes(sorted(others))
        for question in sorted(self._asked, key=lambda question: question[0]):
            other, wanted, _ = question
            try:
                self._answers[question] = await self._compare(InodeId(other), wanted)
            except CloudVergeError:
                if core.rights.contact.is_away:
                    raise
                self._answers[question] = isinstance(wanted, bytes)

    async def _compare(self, other: InodeId, wanted: bytes | int) -> bool:
        size = await self._size(other)
        if isinstance(wanted, int) and size != await self._size(wanted):
            return False
        for at in range(0, size, STEP_BYTES):
            if isinstance(wanted, bytes):
                if wanted in await self._read(other, at, min(STEP_BYTES + len(wanted), size - at)):
                    return True
                continue
            length = min(STEP_BYTES, size - at)
            if await self._read(other, at, length) != await self._read(wanted, at, length):
                return False
        return isinstance(wanted, int)

    async def _size(self, ino: int) -> int:
        return self._core.shown(await self._core.retry(self._core.row, ino)).size

    async def _read(self, ino: int, offset: int, length: int) -> bytes:
        return b"".join(await self._core.content.views(InodeId(ino), offset, length))
