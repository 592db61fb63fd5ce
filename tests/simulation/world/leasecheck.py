"""Looks into each mount after it has returned leases: it must still hold those of its dirty files.

The oracle sees such a fault only if another device then writes the same bytes in time, which few seeds arrange.
"""

from cloudverge_client.otherdevices.recalls import Recalls


def install(report):
    """``report`` gets a text for each fault."""

    def checked(method):
        async def run(recalls, *arguments, **options):
            await method(recalls, *arguments, **options)
            if inos := _dirty_without_lease(recalls):
                report(f"the dirty files {inos} have no lease after {method.__name__}{arguments}")

        return run

    Recalls._answer, Recalls._return = checked(Recalls._answer), checked(Recalls._return)


def _dirty_without_lease(recalls):
    ledger, leases = recalls._ledger, recalls._leases
    if ledger.cover.is_doubtful or not leases.is_valid():
        return []  # these changes are reconciled, like those that were made offline

    def has_lease(ino):
        units = recalls._guard.unit_known(ino)
        return not units or any(map(leases.known.may_change, (ino, *units)))

    return [ino for ino in ledger.pendings if recalls._content.is_dirty(ino) and not has_lease(ino)]
