"""Ends the doubt about operations that were accepted without leases (see ``journal/leasecover``)."""

from cloudverge_client.operations.context import Core
from cloudverge_client.sharing.remotechanges import RemoteChanges
from cloudverge_client.sharing.sharedlocks import SharedLocks
from cloudverge_protocol.errors import CloudVergeError, Code, Unavailable


async def secure(core: Core, changes: RemoteChanges, locks: SharedLocks | None) -> None:
    """Get the leases for all uncommitted operations. Raises Unavailable if that is not possible now.

    ``locks`` is None if no other mount can change the space.
    """
    try:
        await changes.until(core.rights.seq_now)
        units = core.units_uncommitted()
        if not all(map(core.leases.may_change, units)):
            await core.leases.acquire(units)
            units = core.units_uncommitted()  # changes by others can have led to more
        if locks is not None and units:
            await changes.spare_databases(locks.is_used_elsewhere)
            units = core.units_uncommitted()
    except CloudVergeError as error:
        raise Unavailable(Code.UNAVAILABLE, error.message) from None
    if not all(map(core.leases.may_change, units)):
        raise Unavailable(Code.UNAVAILABLE, "another device uses the same files")
    core.cover.regain()
