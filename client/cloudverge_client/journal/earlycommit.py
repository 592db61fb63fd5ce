"""Sends the commit of a small fsync together with its bytes, which saves a round trip to distant servers.

An ordinary fsync takes two round trips: the bytes go to the chunkservers, and then the Write goes to the metaserver
with their receipts. Here the mount *proposes* the Write while the bytes are on their way. The metaserver gets the
receipts from the chunkservers itself, and commits the proposal only if it has them (I3). A proposal ends in one of two
states:

- *Entered*: the next entry of the journal is exactly the proposal. All is as after an ordinary batch.
- *Withdrawn*: another entry comes first, or the upload fails or is late. The fsync takes the ordinary way. The servers
  may have committed the proposal nevertheless, so later entries must replace all its effects. ``Entries.withdraw``
  restores the size and the times, and the bytes are still dirty, so they are sent again. They also go to the spill
  file, so that a kill does not prevent this.

Example: Ann's laptop syncs a new line of notes.txt, and proposes the Write as entry 8. Before the receipts arrive,
another program creates a file. So the proposal is withdrawn, and number 8 stays unused. Entry 9 restores the size of
notes.txt, entry 10 is the Create, and entry 11 is the ordinary Write.

A record of each proposal is in the journal before it is sent. If the proposal has not become an entry, the servers may
still have committed it, so the next start loads the row of this file again (``Verdicts.proposed``).
"""

from collections.abc import Callable
from functools import partial
from typing import Final

import structlog
import trio

from cloudverge_client.filedata.interface import FileData
from cloudverge_client.journal.accept import Ledger
from cloudverge_client.journal.entries import Proposal
from cloudverge_client.journal.rebuild import Gate
from cloudverge_client.journal.sender import Shipper
from cloudverge_client.waiting import RetryPolicy
from cloudverge_protocol.errors import CloudVergeError
from cloudverge_protocol.ids import InodeId

# With a shorter round trip, the extra work on the servers costs most of the time saved.
DISTANT_S: Final = 0.008
# Pauses after failed proposals. They fail, for example, if other programs write meanwhile.
PAUSES: Final = RetryPolicy(0.5, 60.0)

_log = structlog.get_logger()


class EarlyCommits:
    """Makes the proposals. ``round_trip_s`` returns the round-trip time to the metaserver."""

    def __init__(
        self,
        ledger: Ledger,
        content: FileData,
        shipper: Shipper,
        gate: Gate,
        round_trip_s: Callable[[], float],
    ) -> None:
        self._ledger, self._content, self._shipper, self._gate = ledger, content, shipper, gate
        self._round_trip_s = round_trip_s
        self._failures = 0
        self._paused_until = 0.0

    async def upload(self, ino: InodeId) -> None:
        """Upload the dirty bytes of a file, like ``FileData.upload``.

        If the servers are distant, also propose their Write.
        """
        if self._round_trip_s() < DISTANT_S or trio.current_time() < self._paused_until:
            return await self._content.upload(ino)
        failure = None
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._commit, ino, nursery)  # begins when the upload has sent its append
            try:
                await self._content.upload(ino)
            except CloudVergeError as error:  # the nursery would wrap the error in an exception group
                failure = error
        if failure is not None:
            raise failure
        return None

    async def _commit(self, ino: InodeId, nursery: trio.Nursery) -> None:
        is_committed = await self._shipper.ship_early(ino, partial(self._propose, ino, nursery))
        if is_committed is not None:
            self._failures = 0 if is_committed else self._failures + 1
            self._paused_until = 0.0 if is_committed else trio.current_time() + PAUSES.pause_s(self._failures)

    def _propose(self, ino: InodeId, nursery: trio.Nursery) -> Proposal | None:
        ledger = self._ledger
        if self._gate.closed is not None or ledger.unbuilt is not None:
            return None
        if ledger.holding.meets(ino) or ledger.holding.waits_for(ino):
            return None
        if ino in ledger.writes.spills and not self._content.is_spilled(ino):
            return None  # after a kill, the replay would write the older spilled bytes over the proposed ones
        extents, row = self._content.extents_in_flight(ino), ledger.entries.row(ino)
        pending = ledger.pendings.get(ino)
        if not extents or row is None or pending is None or pending.writers or pending.mode is not None:
            return None
        pending.is_stored_whole = False
        op = pending.write(row, extents, max(row.size, pending.size))
        try:
            # The spill runs in a new task, because a withdrawal can come in the middle of another change of the
            # journal.
            return ledger.entries.propose(
                op, row, lambda withdrawn: nursery.start_soon(self._spill, withdrawn)
            )
        except CloudVergeError:  # the journal is full; the ordinary commit will report that
            return None

    async def _spill(self, proposal: Proposal) -> None:
        ino = proposal.before.ino
        try:
            self._content.keep(ino)
            self._ledger.entries.note_spilled(proposal)
        except CloudVergeError as error:
            _log.warning("the bytes of an fsync could not be spilled", ino=ino, reason=error.message)
