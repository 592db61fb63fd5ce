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
from cloudverge_metaserver.database.keptstates import cluster_time_s
from cloudverge_metaserver.upkeep.exclusive import Selection, find_exclusive, select_oldest
from cloudverge_metaserver.upkeep.freeable import Measuring
from cloudverge_metaserver.upkeep.roomplan import Plan, Wait, plan_room
from cloudverge_protocol.ids import ServerId, SpaceId
from cloudverge_protocol.retention import DAY_S

_log = structlog.get_logger("cloudverge.metaserver")

STEPS_MAX: Final = 20  # in one space and pass; one is enough unless very many files must go

_END_HOLD: Final = """
    update meta.backups set keeps_until = clock_timestamp()
    where name = $1 and automatic and keeps_until > clock_timestamp() returning extract(epoch from taken_at)::float8
"""


class MakingRoom:
    """``delete`` deletes a part of a space's history, and returns False if that must wait."""

    def __init__(
        self, database: Database, servers: Servers, delete: Callable[[SpaceId, Selection], Awaitable[bool]]
    ) -> None:
        self._database, self._servers, self._delete = database, servers, delete
        self._measuring = Measuring(database)
        # One for each group of servers in ``Shortage.to_measure``.
        self._measuring_alone: dict[tuple[ServerId, ...], Measuring] = {}
        self._wait = Wait()

    async def run(self) -> bool:
        """Take one step; returns whether anything was deleted, because then more may be needed."""
        now_s = time.monotonic()
        may_delete, shortage = await self._servers.must_give_way(), await self._curable_shortage()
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

    async def _curable_shortage(self) -> Shortage | None:
        shortage = await self._servers.shortage()
        self._measuring_alone = {
            servers: self._measuring_alone.get(servers) or Measuring(self._database)
            for servers in (shortage.to_measure if shortage else ())
        }
        freeable = {}
        for servers, measuring in self._measuring_alone.items():
            found = await measuring.everything(servers)
            freeable[servers] = found.total_bytes - found.unsure_bytes + found.released_bytes
        return shortage.where_freeing_helps(freeable) if shortage else None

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
                for _ in range(STEPS_MAX):
                    chosen = await self._select(shortage, space, wanted, age_s)
                    if not chosen.size_bytes or not await self._delete(space, chosen):
                        break
                    for measuring in (self._measuring, *self._measuring_alone.values()):
                        measuring.forget(space)
                    wanted, has_deleted = wanted - chosen.size_bytes, True
                    if wanted <= 0:
                        return True
        return has_deleted

    async def _select(self, shortage: Shortage, space: SpaceId, wanted_bytes: int, age_s: float) -> Selection:
        async with self._database.snapshot() as connection:
            before_s = await cluster_time_s(connection) - age_s
            exclusive = await find_exclusive(connection, shortage.servers, space)
            return await select_oldest(connection, exclusive, wanted_bytes, before_s)
