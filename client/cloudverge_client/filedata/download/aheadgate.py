"""Lets only a short queue of read-ahead onto the line. The rest waits here, where a seek can still drop it.

Bytes that were requested cannot be called back, and those of a new position would arrive behind them. So the queue is
even shorter after a random read of any file, such as a player makes when it opens a video.
"""

import math
from collections import deque
from typing import Final

import trio

from cloudverge_client.filedata.download.linespeed import LineSpeed

STEP_BACK_S: Final = 1.0  # the kernel's own read-ahead at the old position gives way for this time
SEEKING_S: Final = 60.0  # after a jump, further ones are expected for this time


class Turn:
    """The place of one fetch. ``is_awaited``: a read waits for its bytes."""

    __slots__ = ("decided", "is_admitted", "is_awaited", "length")

    def __init__(self, length: int) -> None:
        self.length = length
        self.decided = trio.Event()
        self.is_admitted = self.is_awaited = False


class AheadGate:
    """The fetches of each stream pass in order, and the streams take turns. The readers limit their number."""

    def __init__(self, speed: LineSpeed) -> None:
        self._speed = speed
        self._waiting: dict[int, deque[Turn]] = {}
        self._admitted_bytes = 0
        self._moved_at = -math.inf

    def enter(self, stream: int, length: int) -> Turn:
        """Queue a fetch. ``leave`` must follow."""
        turn = Turn(length)
        self._waiting.setdefault(stream, deque()).append(turn)
        self._admit()
        return turn

    async def passed(self, turn: Turn) -> bool:
        """Wait until the fetch may begin. False: it is not needed any more."""
        if not turn.decided.is_set():
            await turn.decided.wait()
        if not turn.is_admitted and turn.is_awaited:
            await trio.sleep(STEP_BACK_S)
            turn.decided = trio.Event()
            self._waiting.setdefault(0, deque()).append(turn)  # no file has this number, so no seek drops it
            self._admit()
            await turn.decided.wait()
        return turn.is_admitted

    def leave(self, turn: Turn) -> None:
        """The fetch has ended."""
        turn.decided.set()
        if turn.is_admitted:
            self._admitted_bytes -= turn.length
            self._admit()

    def moved(self, stream: int) -> None:
        """The stream continues elsewhere: drop its waiting fetches."""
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
