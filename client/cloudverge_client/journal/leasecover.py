"""Tracks whether leases cover the uncommitted operations of this mount.

The operations are in one of two states:

- *Covered*: the mount has held their leases all along. No other mount can have changed their rows, so they may be sent.
- *Doubtful*: some were accepted without a lease, while the servers were away or in an earlier session. They are not
  sent until the mount has the leases again, and has reconciled them with the changes of other devices
  (``otherdevices/securing``).

Example: Ann edits report.odt on a train, and Bob changes it in the office. When her laptop is back online, its Write is
doubtful. Sent at once, it would overwrite Bob's bytes.
"""

from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager

import trio

from cloudverge_client.waiting import Signal


class LeaseCover:
    """The state, covered or doubtful, of one mount's uncommitted operations. It begins as covered."""

    # ``Securing.secure``, which ends the doubtful state. It is set later, because it and the sender need each other.
    secure: Callable[[], Awaitable[None]]

    def __init__(self) -> None:
        self.is_doubtful = False
        self._commit = trio.CancelScope()
        self._preparing = 0
        self._prepared = Signal()

    def lose(self) -> None:
        """Become doubtful, and cancel a commit that another mount is waiting for.

        That commit is part of the answer to a recall. Doubtful operations need their leases back before they are sent,
        so the two mounts could each wait for the leases of the other.
        """
        self.is_doubtful = True
        self._commit.cancel()

    def follow_contact(self, is_away: bool) -> None:
        """Note that the servers have gone or returned.

        If operations are uncommitted, the caller must then call ``lose``.
        """
        self.is_doubtful = is_away

    def regain(self) -> None:
        """Become covered: the mount holds all leases that its operations need, and knows the changes of others."""
        self.is_doubtful = False

    def committing(self) -> trio.CancelScope:
        """A new cancel scope for a commit that another mount waits for. Only one such commit runs at a time."""
        self._commit = trio.CancelScope()
        return self._commit

    @contextmanager
    def preparing(self) -> Iterator[None]:
        """Wrap code that loads rows just after a lease has arrived. Recalls wait a little for such code."""
        self._preparing += 1
        try:
            yield
        finally:
            self._preparing -= 1
            self._prepared.notify()

    async def prepared(self, within_s: float) -> None:
        """Wait until no ``preparing`` block runs.

        A recall calls this first. Otherwise it could take each lease away while the system call that asked for the
        lease is still loading rows.
        """
        await self._prepared.until(lambda: not self._preparing, within_s)
