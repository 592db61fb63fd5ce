"""Makes a read fail at once if the kernel repeats it after a slow failure.

The kernel reads ahead of the program. If such a request fails, the kernel requests the needed page again, and read(2)
fails only if this fails, too. Without this module, the program would wait for two time limits.
"""

from collections.abc import Awaitable, Callable
from time import monotonic
from typing import Final, NamedTuple

from cloudverge_protocol.errors import CloudVergeError, Code, make_error

REPEATED_WITHIN_S: Final = 2.0
SLOW_S: Final = 0.5  # a read that fails sooner may be repeated


class _Failure(NamedTuple):
    start: int
    end: int
    at: float
    code: Code


class SlowReads:
    """The last slow failure of each open file."""

    def __init__(self) -> None:
        self._failures: dict[int, _Failure] = {}

    async def give[T](
        self, read: Callable[[int, int, int], Awaitable[T]], fh: int, offset: int, size: int
    ) -> T:
        """Call ``read(fh, offset, size)``, unless it repeats a read that has just failed slowly."""
        began = monotonic()
        if self._failures:
            self._check(fh, offset, began)
        try:
            return await read(fh, offset, size)
        except BaseException as error:
            if monotonic() > began + SLOW_S:
                code = error.code if isinstance(error, CloudVergeError) else Code.TIMEOUT
                self._note(fh, _Failure(offset, offset + size, monotonic(), code))
            raise

    def _check(self, fh: int, offset: int, now: float) -> None:
        failure = self._failures.get(fh)
        if failure and now < failure.at + REPEATED_WITHIN_S and failure.start <= offset < failure.end:
            raise make_error(failure.code, "this read has just failed")

    def _note(self, fh: int, failure: _Failure) -> None:
        fresh = {fh: each for fh, each in self._failures.items() if failure.at < each.at + REPEATED_WITHIN_S}
        if fh in fresh:  # the kernel reads ahead with several requests at a time
            start, end = min(failure.start, fresh[fh].start), max(failure.end, fresh[fh].end)
            failure = failure._replace(start=start, end=end)
        self._failures = fresh | {fh: failure}
