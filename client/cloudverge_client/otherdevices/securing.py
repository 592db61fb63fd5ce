"""Gets the leases for operations that were accepted without any, so that they may be sent (``journal/leasecover``)."""

from cloudverge_client.journal.accept import Ledger
from cloudverge_client.operations.leaseguard import LeaseGuard
from cloudverge_client.otherdevices.remotechanges import RemoteChanges
from cloudverge_client.otherdevices.sharedlocks import SharedLocks
from cloudverge_client.servers.soleuse import SoleUse
from cloudverge_protocol.errors import CloudVergeError, Code, Unavailable


class Securing:
    """Takes in the changes of others, and then asks for the leases.

    ``locks`` is None if no other mount can change the space.
    """

    def __init__(
        self,
        ledger: Ledger,
        guard: LeaseGuard,
        leases: SoleUse,
        changes: RemoteChanges,
        locks: SharedLocks | None,
    ) -> None:
        self._ledger, self._guard, self._leases = ledger, guard, leases
        self._changes, self._locks = changes, locks

    async def secure(self) -> None:
        """Get the leases for all uncommitted operations. Raises Unavailable if that is not possible now."""
        try:
            await self._changes.until(self._ledger.rights.seq_now)
            units = self._guard.units_uncommitted()
            if not all(map(self._leases.may_change, units)):
                await self._leases.acquire(units)
                # Getting a lease takes in the changes of others, and reconciling with them can add operations in
                # further units.
                units = self._guard.units_uncommitted()
            if self._locks is not None and units:
                await self._changes.spare_databases(self._locks.is_used_elsewhere)
                units = self._guard.units_uncommitted()
        except CloudVergeError as error:
            raise Unavailable(Code.UNAVAILABLE, error.message) from None
        if not all(map(self._leases.may_change, units)):
            raise Unavailable(Code.UNAVAILABLE, "the servers are away, or another device uses the same files")
        self._ledger.cover.regain()
