"""What all calls of a program on one space have in common: OSErrors, waiting for the servers, and returning leases.

A mount works on while the servers are away. A program must not: it would read outdated files, and its changes could not
be stored. So its calls wait for the servers, and then fail.
"""

from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager, suppress
from typing import Final

import trio

from cloudverge_client.api.files import Files
from cloudverge_client.api.librarylog import engine_log
from cloudverge_protocol.errors import CloudVergeError, Code, Denied, Refused, errno_of

AWAY_PATIENCE_S: Final = 15.0


@contextmanager
def os_errors(path: str) -> Iterator[None]:
    """Raise the OSError for a ``CloudVergeError``, with the errno that a mount gives."""
    try:
        yield
    except CloudVergeError as error:
        raise OSError(errno_of(error), error.message, path) from None


class Calls:
    """Runs the calls of a program on one space.

    With ``rests``, all leases are given back before a call returns, so that no other device has to wait for them if the
    process is killed afterwards.
    """

    def __init__(self, files: Files, *, rests: bool) -> None:
        self.files = files
        self._rests = rests
        self._running = 0

    async def run[T](self, path: str, action: Callable[[], Awaitable[T]]) -> T:
        """Run ``action`` when the servers can be reached, and return its result. Raises OSError, which names
        ``path``.
        """
        results: list[T] = []

        async def attempt() -> None:
            await self._wait_for_servers()
            results.append(await action())

        # Let other tasks run, because the client does not suspend if it can answer at once.
        await trio.lowlevel.checkpoint()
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
            # Finish the release even if the call is cancelled, so that the next call cannot overtake it. The wait is
            # bounded, because servers that do not answer soon count as away.
            with trio.CancelScope(shield=True), self.files.session.contact.limited(0):
                await recalls.rest()

    @property
    def is_usable(self) -> bool:
        """Whether the space still works. If not, it must be opened again."""
        return not (self.files.is_closed or self.files.has_lost_right or self.files.is_broken)

    async def catch_up(self) -> None:
        """In a read-only session, learn what others have stored until now. Other sessions learn that through leases."""
        session = self.files.space.session
        if session.read_only:
            # ``ask_promise`` is called only because it renews the session, which fetches the current seq. The session
            # itself deals with a failure.
            with suppress(CloudVergeError), session.contact.limited(0):
                await session.ask_promise()
            await self.files.catch_up(session.seq_now)

    async def _wait_for_servers(self) -> None:
        contact = self.files.space.session.contact
        await contact.changed.until(lambda: not contact.is_away, AWAY_PATIENCE_S)
        contact.check()
