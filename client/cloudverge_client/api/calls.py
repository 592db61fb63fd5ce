"""What all calls of a program on one space have in common: OSErrors, waiting for the servers, and their end.

A mount works on while the servers are away. A program must not: it would read outdated files, and its changes could
not be stored. So its calls wait for the servers, and then fail.
"""

from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager, suppress
from typing import Final, TypeVar

import trio

from cloudverge_client.api.files import Files
from cloudverge_client.api.librarylog import engine_log
from cloudverge_protocol.errors import CloudVergeError, Code, Denied, Refused, errno_of

AWAY_PATIENCE_S: Final = 15.0

T = TypeVar("T")


@contextmanager
def os_errors(path: str) -> Iterator[None]:
    """Raise the OSError for a ``CloudVergeError``, with the errno that a mount gives."""
    try:
        yield
    except CloudVergeError as error:
        raise OSError(errno_of(error), error.message, path) from None


class Calls:
    """``rests``: give all leases back before a call returns, so that nobody waits if the process is killed then."""

    def __init__(self, files: Files, *, rests: bool) -> None:
        self.files = files
        self._rests = rests
        self._running = 0

    async def run(self, path: str, action: Callable[[], Awaitable[T]]) -> T:
        """The result of ``action``. Raises OSError, which names ``path``."""
        results: list[T] = []

        async def attempt() -> None:
            await self._wait_for_servers()
            results.append(await action())

        await trio.lowlevel.checkpoint()  # the engine does not suspend if it can answer at once
        with os_errors(path), engine_log():
            self.check_open()
            self._running += 1
            try:
                await self.files.space.eviction.unless_lost(attempt)
            finally:
                self._running -= 1
                if self._rests and not self._running and self.is_usable:
                    await self._rest()
        return results[0]

    def check_open(self) -> None:
        """Raise CloudVergeError if the space has been closed, with the reason."""
        if self.files.has_lost_right:
            raise Denied(Code.FORBIDDEN, self.files.space.eviction.reason)
        if self.files.is_closed:
            raise Refused(Code.BAD_HANDLE, "the space has been closed: open it again")
        self.files.check_nothing_dropped()

    async def _rest(self) -> None:
        recalls = self.files.fs.recalls
        if recalls is not None:
            # The next call must not overtake the message. If the servers do not answer it, they soon count as away.
            with trio.CancelScope(shield=True), self.files.session.contact.limited(0):
                await recalls.rest()

    @property
    def is_usable(self) -> bool:
        """False if only opening the space again can help."""
        return not (self.files.is_closed or self.files.has_lost_right or self.files.is_broken)

    async def catch_up(self) -> None:
        """Learn what others have stored until now. Leases do this for a session that may write."""
        session = self.files.space.session
        if session.read_only:
            with suppress(CloudVergeError), session.contact.limited(0):  # the session finds out the reason
                await session.ask_promise()
            await self.files.catch_up(session.seq_now)

    async def _wait_for_servers(self) -> None:
        contact = self.files.space.session.contact
        await contact.changed.until(lambda: not contact.is_away, AWAY_PATIENCE_S)
        contact.check()
