"""Logs signed-in callers that send requests which our own clients never send: possible attacks.

Refusals that an honest client can cause are not logged (``CloudVergeError.is_suspicious``). For the others, one line
a minute is written for each caller, request and code, with the number of repetitions. The total number of lines per
minute is limited, too, so that an attacker cannot fill the disk.

The contents of the request are never logged, because they may be a token or the name of a file.
"""

import time
from collections.abc import Callable
from typing import Any, Final

import structlog
from cachetools import FIFOCache

from cloudverge_protocol.errors import Code

EVERY_S: Final = 60.0
LINES_MAX: Final = 60  # in EVERY_S
KNOWN_MAX: Final = 1024
_FIELDS: Final = ("sub", "space", "session", "grant")

log = structlog.get_logger("cloudverge.wire")

Who = tuple[tuple[str, object], ...]


def name_of(identity: object) -> Who:
    """The identity of the caller, as far as its ticket contains it."""
    return tuple((field, value) for field in _FIELDS if (value := getattr(identity, field, None)))


class Misconduct:
    """Counts suspicious requests, and sometimes writes a line."""

    def __init__(self, clock: Callable[[], float] = time.monotonic) -> None:
        self._clock = clock
        # when the last line was written, and the number of repetitions since
        self._noted: FIFOCache[object, tuple[float, int]] = FIFOCache(KNOWN_MAX)
        self._lines: tuple[float, int] = (float("-inf"), 0)  # start of the minute, number of lines

    def note(self, identity: object, request: str, code: Code, **more: Any) -> None:  # noqa: ANN401  # fields of a log
        """A suspicious request was refused."""
        now_s, who = self._clock(), name_of(identity)
        key = (who, request, code)
        written_s, times = self._noted.get(key, (float("-inf"), 0))
        if now_s - written_s < EVERY_S or not self._may_write(now_s):
            self._noted[key] = written_s, times + 1
        else:
            self._noted[key] = now_s, 0
            log.warning(
                "a caller sent a request that our clients never send",
                request=request, code=code.name, times=times + 1, **dict(who), **more,
            )  # fmt: skip

    def _may_write(self, now_s: float) -> bool:
        since_s, lines = self._lines
        if now_s - since_s >= EVERY_S:
            since_s, lines = now_s, 0
        self._lines = since_s, lines + 1
        return lines < LINES_MAX


misconduct: Final = Misconduct()
