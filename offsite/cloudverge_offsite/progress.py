"""Shows how far a long step is: on one line of a terminal, or else now and then on a new line."""

import sys
import threading
import time
from typing import Final

from cloudverge_client.words.pendingwork import size_in_words

TERMINAL_EVERY_S: Final = 0.2
PLAIN_EVERY_S: Final = 30.0
_CLEAR_LINE: Final = "\r\033[K"


class Progress:
    """The progress display of one command. Any thread may call ``add``."""

    def __init__(self) -> None:
        self.done_bytes = self.total_bytes = 0
        self._step, self._is_terminal, self._lock = "", sys.stderr.isatty(), threading.Lock()
        self._began_s = self._shown_s = time.monotonic()

    def begin(self, step: str, total_bytes: int = 0) -> None:
        """Start the next step."""
        self._step, self.done_bytes, self.total_bytes = step, 0, total_bytes
        self._began_s = time.monotonic()
        if self._is_terminal:
            self._show(step)

    def add(self, size_bytes: int) -> None:
        """Count these bytes as done, and update the display if that is due."""
        with self._lock:
            self.done_bytes += size_bytes
            now_s = time.monotonic()
            if now_s > self._shown_s + (TERMINAL_EVERY_S if self._is_terminal else PLAIN_EVERY_S):
                self._shown_s = now_s
                done, total = size_in_words(self.done_bytes), size_in_words(self.total_bytes)
                speed = size_in_words(self.done_bytes / max(now_s - self._began_s, TERMINAL_EVERY_S))
                self._show(f"{self._step}: {done} of {total}, {speed}/s")

    def __enter__(self) -> Progress:
        return self

    def __exit__(self, *_: object) -> None:
        if self._is_terminal:
            self._show("")

    def _show(self, text: str) -> None:
        sys.stderr.write(_CLEAR_LINE + text if self._is_terminal else f"{text}\n")
        sys.stderr.flush()
