"""Whether leases cover the uncommitted operations of this mount, and the work that depends on that.

*Covered*: no other mount can have changed what they meet, so they may be sent.
*Doubtful*: some were accepted without a lease, while the servers were away or in an earlier session. Nothing is sent
until the leases are there and the operations are fitted to the changes of others (``otherdevices/securing``).
"""

from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager

import trio

from cloudverge_client.waiting import Signal


class LeaseCover:
    """Begins as covered."""

    secure: Callable[
        [], Awaitable[None]
    ]  # ``Securing.secure``, which needs the sender, and which the sender needs

    def __init__(self) -> None:
        self.is_doubtful = False
        self._commit = trio.CancelScope()
        self._preparing = 0
        self._prepared = Signal()

    def lose(self) -> None:
        """Become doubtful. A commit for another mount ends, because each could wait for the other's leases."""
        self.is_doubtful = True
        self._commit.cancel()

    def follow_contact(self, is_away: bool) -> None:
        """The servers have gone or returned. If operations are uncommitted, ``lose`` must follow."""
        self.is_doubtful = is_away

    def regain(self) -> None:
        """The mount holds all leases that its operations need, and knows the changes of others."""
        self.is_doubtful = False

    def committing(self) -> trio.CancelScope:
        """The scope for a commit that another mount waits for. There is one at a time."""
        self._commit = trio.CancelScope()
        return self._commit

    @contextmanager
    def preparing(self) -> Iterator[None]:
        """A lease has just arrived, and this block loads what is needed to use it. Recalls wait a little for it."""
        self._preparing += 1
        try:
            yield
        finally:
            self._preparing -= 1
            self._prepared.notify()

    async def prepared(self, within_s: float) -> None:
        """Wait until no such block runs. Otherwise an operation could lose its lease each time before its use."""
        await self._prepared.until(lambda: not self._preparing, within_s)
