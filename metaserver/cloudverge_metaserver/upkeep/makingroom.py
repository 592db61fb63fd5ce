"""Warns when the disks have little room, and then frees what ``roomplan`` chooses (I33). ``thinning`` runs it."""

import math
import time
from collections.abc import Awaitable, Callable, Sequence
from typing import Final

import structlog

from cloudverge_metaserver.chunks.servers import Servers
from cloudverge_metaserver.chunks.shortage import Shortage
from cloudverge_metaserver.database.database import Database
from cloudverge_metaserver.database.earlylosses import Loss, Reason, record_loss, set_warning
from cloudverge_metaserver.database.keptstates import cluster_time_s
from cloudverge_metaserver.upkeep.exclusive import Selection, find_exclusive, select_oldest
from cloudverge_metaserver.upkeep.freeable import Measuring
from cloudverge_metaserver.upkeep.roomplan import Wait, plan_room
from cloudverge_protocol.ids import CHUNK_BYTES, ID_MAX, ServerId, SpaceId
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
        self.is_deleting_at_once = False

    async def run(self) -> bool:
        """Take one step; returns whether anything was deleted, because then more may be needed."""
        now_s = time.monotonic()
        may_delete, whole = await self._servers.must_give_way(), await self._servers.shortage()
        shortage, barely = await self._curable(whole)
        if shortage is None:
            # Space that is being freed can make the shortage curable, before the servers have reported all of it.
            self._wait = Wait(now_s, now_s) if whole and self._wait.lasts(now_s) else Wait()
            await set_warning(self._database, is_due=False)
            return False
        before = await self._measuring.everything(shortage.servers)
        self._wait = self._wait.after_seeing(before.released_bytes, shortage, now_s)
        plan = plan_room(shortage, before)
        await set_warning(self._database, is_due=plan.warns)
        if not may_delete or self._wait.lasts(now_s):
            return False
        if plan.hold:
            has_deleted = await self._end_hold(plan.hold)
        elif barely and plan.spaces:
            has_deleted = await self._delete_at_once(barely, plan.spaces)
        else:
            ages_s = (
                DAY_S,
                -math.inf,
            )  # no space loses its last day while another one has older history to give
            has_deleted = await self._delete_history(shortage.servers, plan.spaces, plan.wanted_bytes, ages_s)
        if not has_deleted:
            return False
        # History that a daily backup still holds is part of both totals, so the next step ends that hold.
        after = await self._measuring.everything(shortage.servers)
        self._wait = Wait().after_seeing(before.total_bytes - after.total_bytes, shortage, time.monotonic())
        return True

    async def _curable(self, whole: Shortage | None) -> tuple[Shortage | None, list[ServerId]]:
        """The shortage that deleting can end, and the servers whose history must go at once for that."""
        self._measuring_alone = {
            servers: self._measuring_alone.get(servers) or Measuring(self._database)
            for servers in (whole.to_measure if whole else ())
        }
        if whole is None:
            return None, []
        at_once, in_steps = {}, {}
        for servers, measuring in self._measuring_alone.items():
            found = await measuring.everything(servers)
            at_once[servers] = found.sure_bytes(in_steps=False)
            in_steps[servers] = found.sure_bytes(in_steps=True)
        shortage, stepwise = whole.where_freeing_helps(at_once), whole.where_freeing_helps(in_steps)
        if shortage is None or (stepwise and stepwise.copy_counts == shortage.copy_counts):
            return stepwise, []
        if shortage.free_bytes >= CHUNK_BYTES:  # with a draining server, writers need none of the full ones
            return shortage, []
        return shortage, sorted(whole.with_room_after(at_once) - whole.with_room_after(in_steps))

    async def _end_hold(self, name: str) -> bool:
        async with self._database.transaction() as connection:
            taken_s = await connection.fetchval(_END_HOLD, name)
            if taken_s is None:
                return False
            await record_loss(connection, None, Reason.DISKS, Loss(holds=1, until_s=taken_s))
        _log.warning("a backup keeps no deleted contents any more, because the disks are full", backup=name)
        return True

    async def _delete_at_once(self, servers: Sequence[ServerId], spaces: Sequence[SpaceId]) -> bool:
        """Cleaning waits meanwhile: a pass in the middle would leave a rest that is too small for the next pass."""
        self.is_deleting_at_once = True
        try:
            return await self._delete_history(servers, spaces, ID_MAX, (-math.inf,))
        finally:
            self.is_deleting_at_once = False

    async def _delete_history(
        self, servers: Sequence[ServerId], spaces: Sequence[SpaceId], wanted: int, ages_s: Sequence[float]
    ) -> bool:
        has_deleted = False
        for age_s in ages_s:
            for space in spaces:
                for _ in range(STEPS_MAX):
                    chosen = await self._select(servers, space, wanted, age_s)
                    if not chosen.size_bytes or not await self._delete(space, chosen):
                        break
                    for measuring in (self._measuring, *self._measuring_alone.values()):
                        measuring.forget(space)
                    wanted, has_deleted = wanted - chosen.size_bytes, True
                    if wanted <= 0:
                        return True
        return has_deleted

    async def _select(
        self, servers: Sequence[ServerId], space: SpaceId, wanted_bytes: int, age_s: float
    ) -> Selection:
        async with self._database.snapshot() as connection:
            before_s = await cluster_time_s(connection) - age_s
            exclusive = await find_exclusive(connection, servers, space)
            return await select_oldest(connection, exclusive, wanted_bytes, before_s)
