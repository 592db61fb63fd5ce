"""Warns when the disks have little room, and then frees what ``roomplan`` chooses (I33). ``thinning`` runs it."""

import math
import time
from collections.abc import Awaitable, Callable
from typing import Final

import structlog

from cloudverge_metaserver.chunks.servers import Servers
from cloudverge_metaserver.chunks.shortage import Shortage
from cloudverge_metaserver.database.database import Database
from cloudverge_metaserver.database.earlylosses import Loss, Reason, record_loss, set_warning
from cloudverge_metaserver.upkeep.freeable import Measuring
from cloudverge_metaserver.upkeep.roomplan import Plan, Wait, plan_room
from cloudverge_protocol.ids import SpaceId
from cloudverge_protocol.retention import DAY_S

_log = structlog.get_logger("cloudverge.metaserver")

STEPS_MAX: Final = 200  # in one space and pass; they reach from ten years to the last second

_END_HOLD: Final = """
    update meta.backups set keeps_until = clock_timestamp()
    where name = $1 and automatic and keeps_until > clock_timestamp() returning extract(epoch from taken_at)::float8
"""


class MakingRoom:
    """``delete_oldest`` deletes a part of a space's history above an age, and returns whether there was any."""

    def __init__(
        self, database: Database, servers: Servers, delete_oldest: Callable[[SpaceId, float], Awaitable[bool]]
    ) -> None:
        self._database, self._servers, self._delete_oldest = database, servers, delete_oldest
        self._measuring = Measuring(database)
        self._wait = Wait()

    async def run(self) -> bool:
        """Take one step; returns whether anything was deleted, because then more may be needed."""
        now_s = time.monotonic()
        may_delete, shortage = await self._servers.must_give_way(), await self._servers.shortage()
        if shortage is None:
            self._wait = Wait()
            await set_warning(self._database, is_due=False)
            return False
        before = await self._measuring.everything(shortage.servers)
        self._wait = self._wait.after_seeing(before.released_bytes, shortage, now_s)
        plan = plan_room(shortage, before)
        await set_warning(self._database, is_due=plan.warns)
        if not may_delete or self._wait.lasts(now_s):
            return False
        if not await (self._end_hold(plan.hold) if plan.hold else self._delete_history(shortage, plan)):
            return False
        # History that a daily backup still holds is part of both totals, so the next step ends that hold.
        after = await self._measuring.everything(shortage.servers)
        self._wait = Wait().after_seeing(before.total_bytes - after.total_bytes, shortage, time.monotonic())
        return True

    async def _end_hold(self, name: str) -> bool:
        async with self._database.transaction() as connection:
            taken_s = await connection.fetchval(_END_HOLD, name)
            if taken_s is None:
                return False
            await record_loss(connection, None, Reason.DISKS, Loss(holds=1, until_s=taken_s))
        _log.warning("a backup keeps no deleted contents any more, because the disks are full", backup=name)
        return True

    async def _delete_history(self, shortage: Shortage, plan: Plan) -> bool:
        """No space loses its last day while another one has older history to give."""
        wanted, has_deleted = plan.wanted_bytes, False
        for age_s in (DAY_S, -math.inf):
            for space in plan.spaces:
                size = await self._measuring.with_snapshots(shortage.servers, space)
                for _ in range(STEPS_MAX):
                    if not size or not await self._delete_oldest(space, age_s):
                        break
                    left = await self._measuring.with_snapshots(shortage.servers, space)
                    wanted, size, has_deleted = wanted - (size - left), left, True
                    if wanted <= 0:
                        return True
        return has_deleted
