"""Writes a database mark into a bucket before changing it, and notices a mark that this database does not know.

An unknown database mark means that the database was rolled back after it wrote the mark, or that a copy of the cluster
has written it. This database must then not change the bucket, because it would delete objects that the later state or
the copy needs (I19).

For example, an operator starts a clone of the cluster's machine for a test. Whichever of the two changes the bucket
first keeps it. The other one finds an unknown database mark, and only reads from then on (``database.witnesses``).
"""

import math
import time
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

import structlog

from cloudverge_metaserver.database.database import Database
from cloudverge_metaserver.database.witnesses import Witness, examine_mark, new_mark
from cloudverge_metaserver.upkeep.buckets.bucketcalls import Calls
from cloudverge_protocol.errors import Code, Denied, Unavailable
from cloudverge_protocol.messages import Place

_log = structlog.get_logger("cloudverge.metaserver")

RENEW_AFTER_S: Final = 2.0  # some stores accept one write of a name in a second
LOOK_EVERY_S: Final = 60.0


@dataclass
class _Known:
    mark: str = ""
    looked_at_s: float = -math.inf
    renewed_at_s: float = -math.inf
    has_later_changes: bool = False  # the bucket has changed since ``mark`` was written


class BucketMarks:
    """Keeps the database marks of the buckets up to date.

    Both methods raise if the bucket must not be changed now. ``gateways``: those that reach the bucket.
    """

    def __init__(self, database: Database, calls: Calls) -> None:
        self._database, self._calls = database, calls
        self._known: dict[str, _Known] = {}

    async def watch(self, bucket: str, gateways: Sequence[Place]) -> None:
        """Renew or check the database mark. Call this in each pass, so that even an idle cluster sees a foreign one."""
        known = self._known.setdefault(bucket, _Known())
        if known.has_later_changes:
            await self._renew_if_due(bucket, gateways)
        elif time.monotonic() > known.looked_at_s + LOOK_EVERY_S:
            await self._examine(bucket, await self._calls.mark(gateways[0], "", ""))

    async def before_change(self, bucket: str, gateways: Sequence[Place]) -> None:
        """Call this before an object is stored or deleted, and before replicas are removed because an object exists."""
        self._known.setdefault(bucket, _Known()).has_later_changes = True
        await self._renew_if_due(bucket, gateways)

    async def _renew_if_due(self, bucket: str, gateways: Sequence[Place]) -> None:
        known = self._known[bucket]
        if time.monotonic() < known.renewed_at_s + RENEW_AFTER_S:
            return
        async with self._database.connection() as connection:
            new = await new_mark(connection, Witness.BUCKET)
        for _ in range(2):
            found = await self._calls.mark(gateways[0], known.mark, new)
            if found == known.mark:
                now_s = time.monotonic()
                self._known[bucket] = _Known(new, now_s, now_s)
                return
            await self._examine(bucket, found)
        raise Unavailable(Code.UNAVAILABLE, f"the mark in the bucket {bucket} keeps changing")

    async def _examine(self, bucket: str, found: str) -> None:
        async with self._database.connection() as connection:
            is_witness = await examine_mark(connection, Witness.BUCKET, found)
        if is_witness:
            _log.error(
                "a later state or a copy of this cluster has changed a bucket: it is only read", bucket=bucket
            )
            raise Denied(Code.READ_ONLY, f"the bucket {bucket} has seen changes that this cluster lacks")
        self._known[bucket].mark, self._known[bucket].looked_at_s = found, time.monotonic()
