"""Limits how much read-ahead is requested at a time. The other fetches wait here, where a seek can still drop them.

A request cannot be taken back, so after a seek the bytes of the new position would arrive behind all requested ones.
The limit is even lower after a random read of any file, such as a player makes when it opens a video.
"""

import bisect
import math
from collections import deque
from typing import Final

import trio

from cloudverge_client.filedata.download.linespeed import LineSpeed

# If a seek drops a fetch that a read still waits for, the fetch is queued again after this time. Such a read is usually
# the kernel's own read-ahead at the old position.
STEP_BACK_S: Final = 1.0
SEEKING_S: Final = 60.0  # after a seek, further seeks are expected for this time


class Turn:
    """The place of one fetch in the queue. ``is_awaited`` says that a read waits for its bytes."""

    __slots__ = ("decided", "is_admitted", "is_awaited", "length", "offset")

    def __init__(self, offset: int, length: int) -> None:
        self.offset = offset
        self.length = length
        self.decided = trio.Event()
        self.is_admitted = self.is_awaited = False


class AheadGate:
    """The queue of read-ahead. The fetches of each stream pass by offset, and the streams take turns.

    A *stream* is a series of consecutive reads, usually of one file.

    The queue has no limit of its own, because ``Reader`` bounds all read-ahead.
    """

    def __init__(self, speed: LineSpeed) -> None:
        self._speed = speed
        self._waiting: dict[int, deque[Turn]] = {}
        self._admitted_bytes = 0
        self._moved_at = -math.inf

    def enter(self, stream: int, offset: int, length: int) -> Turn:
        """Queue a fetch behind those of its stream with the same or a lower ``offset``. ``leave`` must follow.

        A program can need earlier bytes than the queued ones, after a step back or a failed fetch. At the end of the
        queue, those bytes would wait for all read-ahead.
        """
        turn = Turn(offset, length)
        bisect.insort(self._waiting.setdefault(stream, deque()), turn, key=lambda each: each.offset)
        self._admit()
        return turn

    async def passed(self, turn: Turn) -> bool:
        """Wait until the fetch may begin. Returns False if a seek has made it unnecessary."""
        if not turn.decided.is_set():
            await turn.decided.wait()
        if not turn.is_admitted and turn.is_awaited:
            await trio.sleep(STEP_BACK_S)
            turn.decided = trio.Event()
            # No file has the stream number 0, so no further seek drops the fetch.
            self._waiting.setdefault(0, deque()).append(turn)
            self._admit()
            await turn.decided.wait()
        return turn.is_admitted

    def leave(self, turn: Turn) -> None:
        """Note that the fetch has ended, and admit the next ones."""
        turn.decided.set()
        if turn.is_admitted:
            self._admitted_bytes -= turn.length
            self._admit()

    def moved(self, stream: int) -> None:
        """Drop the waiting fetches of a stream, because the program has sought to another position."""
        self._moved_at = trio.current_time()
        for turn in self._waiting.pop(stream, ()):
            turn.decided.set()

    def _admit(self) -> None:
        most = self._speed.on_line(expects_seeks=trio.current_time() < self._moved_at + SEEKING_S)
        while self._waiting and self._admitted_bytes < most:
            stream = next(iter(self._waiting))
            turns = self._waiting.pop(stream)
            turn = turns.popleft()
            if turns:
                self._waiting[stream] = turns
            if not turn.decided.is_set():
                turn.is_admitted = True
                self._admitted_bytes += turn.length
                turn.decided.set()
