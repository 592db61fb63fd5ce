"""Remembers for each space which files keep their short ETag (see ``contenttags`` in the client)."""

import time
from pathlib import Path

import trio

from cloudverge_client.api.contenttags import NO_SHORT_TAGS, Cutoff
from cloudverge_web import statefile


class Cutoffs:
    """The cutoff of each space, in files of ``folder``. ``was_used``: clients may know tags from this data folder."""

    def __init__(self, folder: Path, *, was_used: bool) -> None:
        self._folder, self._lock = folder, trio.Lock()
        self._time_ns = self._first("since", time.time_ns() if was_used else 0)

    async def of(self, space: int, seq: int) -> Cutoff:
        """The cutoff of a space that is at ``seq`` now."""
        if not self._time_ns:
            return NO_SHORT_TAGS
        async with self._lock:
            return Cutoff(self._time_ns, await trio.to_thread.run_sync(self._first, str(space), seq))

    def _first(self, name: str, value: int) -> int:
        known = statefile.load(self._folder / name, int)
        if known is None:
            statefile.save(self._folder / name, value)
        return value if known is None else known
