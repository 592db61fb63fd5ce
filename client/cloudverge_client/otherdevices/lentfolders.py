"""Lets other devices use a folder in which a rename waits for its bytes (invariant I29).

The mount keeps the leases of the files and names of that operation, and *lends* the folder. Once the bytes are stored,
it asks for the folder again. Meanwhile, ``RemoteChanges`` fits the operation to what others do there.

Example: Ann saves video.mp4 by writing video.tmp and renaming it. The rename waits for the upload. When Bob wants to
create a file in the folder, Ann's laptop returns the folder's lease, and keeps only the leases of the two names, of
the new file, and of the file that it replaces.
"""

from typing import Final

import trio

from cloudverge_client.journal.accept import Ledger
from cloudverge_client.journal.order import Held
from cloudverge_client.journal.sender import Shipper
from cloudverge_client.operations.context import NotHeld
from cloudverge_client.operations.leaseguard import LeaseGuard
from cloudverge_client.operations.locktable import MountLocks
from cloudverge_client.operations.runner import Runner
from cloudverge_client.servers.soleuse import SoleUse
from cloudverge_client.waiting import RetryPolicy
from cloudverge_protocol.ids import InodeId
from cloudverge_protocol.touched import names_met

# With more waiting operations, no folder is lent: the answer to a recall could not list all their units.
WAITING_MAX: Final = 1500
RETRY: Final = RetryPolicy(0.5, 2.0, retries=lambda error: True)


class LentFolders:
    """Decides what the mount keeps for its waiting operations, and completes them."""

    def __init__(
        self,
        ledger: Ledger,
        runner: Runner,
        guard: LeaseGuard,
        leases: SoleUse,
        shipper: Shipper,
        locks: MountLocks,
    ) -> None:
        self._locks = locks
        self._ledger, self._runner, self._guard = ledger, runner, guard
        self._leases, self._shipper = leases, shipper
        self._lacks_lease = trio.Event()
        ledger.entries.may_enter = self._may_enter
        ledger.on_held = self._keep_locked

    def _keep_locked(self, held: Held) -> None:
        """If ``held`` deletes, replaces or moves away a file, note which files in its folders have a file lock here.

        The mount keeps the leases of these files while it lends the folder. This protects SQLite databases: SQLite
        commits a transaction in app.db by deleting app.db-journal, and then unlocks app.db. While that deletion is
        held, other devices still see app.db-journal. If SQLite there could lock app.db, it would roll the committed
        transaction back.
        """
        if held.overlap.after is not None and self._locks.rules:
            rows = (self._ledger.entries.row(key.ino) for key, _ in self._locks.rules.owners())
            held.locked = tuple({row.ino for row in rows if row and row.parent in held.overlap.folders})

    def units_met(self, held: Held) -> set[int]:
        """All units that a waiting operation changes, and those of the locked files that ``_keep_locked`` has added."""
        units = {unit for ino in (*held.met, *held.locked) for unit in self._guard.unit_known(ino)}
        return units.union(self._guard.name_unit(*place) for place in names_met(held.op))

    def lend(self, held: Held) -> set[int]:
        """Lend the folders of a waiting operation if possible. Returns the units that the mount must keep for it."""
        if not self._may_lend(held):
            return {unit for ino in held.met for unit in self._guard.unit_known(ino)}
        held.is_lent = True
        has = self._leases.known.may_change
        locked = {
            ino for ino in held.locked if any(has(InodeId(unit)) for unit in self._guard.unit_known(ino))
        }
        return locked | {key if isinstance(key, int) else self._guard.name_unit(*key) for key in held.keys}

    def _may_lend(self, held: Held) -> bool:
        """Whether the folders of this operation can be lent.

        Not if it moves or removes a folder, because the checks of such an operation also read rows other than its own
        names.
        """
        if held.is_lent or len(self._ledger.holding) > WAITING_MAX:
            return held.is_lent
        rows = (self._ledger.entries.row(key) for key in held.keys if isinstance(key, int))
        return not any(row is not None and row.is_dir for row in rows)

    def _may_enter(self, held: Held) -> bool:
        if self._leases.is_free() or all(map(self._leases.may_change, held.overlap.folders)):
            return True
        self._lacks_lease.set()
        return False

    async def run(self) -> None:
        """Ask for the lease of a lent folder when its operation waits for nothing else; runs until cancelled."""
        while True:
            await self._lacks_lease.wait()
            self._lacks_lease = trio.Event()
            await RETRY.call(self._runner.retry, self._enter_ready)
            self._shipper.hurry()

    def _enter_ready(self) -> None:
        holding = self._ledger.holding
        self._ledger.entries.release_all(holding.all_ready())
        for held in holding.all_ready():
            if held.is_lent and not self._may_enter(held):
                raise NotHeld(held.overlap.folders)
