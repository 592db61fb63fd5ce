"""Deletes the pictures (thumbnails) of a space after a purge in it, also if no browser has the space open.

For example, Ann looks at a scan of her passport on the page, and purges it the next day in a mount. This server then
has a picture of the passport, but no session that would hear of the purge. So it asks a metaserver about each space
that has pictures. It stores the seq up to which it has asked, and so also finds the purges from while it was off.

All pictures of the space go, because the purged rows were the only link from a picture to its file. Those of the other
files are made again when somebody looks at them.
"""

from collections.abc import Awaitable, Callable, Mapping
from contextlib import suppress
from itertools import batched
from pathlib import Path
from typing import Final

import msgspec
import structlog
import trio

from cloudverge_client.waiting import Rounds
from cloudverge_protocol.errors import CloudVergeError
from cloudverge_web import statefile
from cloudverge_web.thumbnailstore import ThumbnailStore

LOOK_EVERY_S: Final = 60.0
AT_ONCE: Final = 100  # spaces in one request

_log = structlog.get_logger()


class Purges(msgspec.Struct):
    """The present seq of each space, and the spaces that had a purge or were deleted for good."""

    seqs: dict[int, int]
    purged: list[int]


class PurgeWatch:
    """Asks a metaserver about purges once a minute.

    ``ask`` is called with the seq from the last answer for each space, or 0. These seqs are stored in ``file``.
    """

    def __init__(
        self, file: Path, store: ThumbnailStore, ask: Callable[[Mapping[int, int]], Awaitable[Purges]]
    ) -> None:
        self._file, self._store, self._ask = file, store, ask
        self._seqs: dict[int, int] = {}
        with suppress(CloudVergeError):  # without the seqs, an old purge only deletes the pictures once more
            self._seqs = statefile.load(file, dict[int, int]) or {}

    async def run(self) -> None:
        """Runs until cancelled."""
        has_failed = False
        async for _ in Rounds(LOOK_EVERY_S, at_once=True):
            try:
                await self.look()
                has_failed = False
            except (CloudVergeError, OSError) as error:
                if not has_failed:
                    _log.warning("thumbnails of purged files cannot be deleted now", reason=str(error))
                has_failed = True

    async def look(self) -> None:
        """Delete the pictures of each space with a new purge. Raises CloudVergeError and OSError."""
        spaces, seqs = await self._store.spaces(), dict(self._seqs)
        failure = None
        for some in batched(spaces, AT_ONCE, strict=False):
            answer = await self._ask({space: seqs.get(space, 0) for space in some})
            for space in answer.purged:
                try:
                    await self._store.forget(space)
                except OSError as error:  # the other spaces must not wait for this one
                    failure = error
                    answer.seqs.pop(space, None)
            seqs |= answer.seqs
        if seqs != self._seqs:  # only after the deletions, so that a crash repeats them
            self._seqs = seqs
            await trio.to_thread.run_sync(statefile.save, self._file, seqs)
        if failure is not None:
            raise failure
