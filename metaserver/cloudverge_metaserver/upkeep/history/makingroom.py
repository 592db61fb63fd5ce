"""Warns when the disks are low on space, and deletes history early when they are full (I33). ``thinning`` runs it.

Writers must be able to go on, but deleted history is gone for good. So as little as possible is deleted, and nothing if
deleting would not help. Each pass takes at most one *step*, which ends one backup hold or deletes some history:
1. ``roomsteps`` checks that the disks have gained the space of the previous step. If not, no more history is deleted.
2. ``chunks.shortage`` tells which disks lack space. Those that no deletion would help are left out.
3. ``freeable`` measures what could be freed there. If the background jobs are still freeing space, the pass waits.
4. ``roomplan`` chooses a backup hold, or the spaces and the number of bytes. ``exclusive`` selects their history.
5. The step is stored, and then carried out.

For example, Ann's uploads leave a large disk with less than 10 GiB, and ``cv status`` warns. Below 2 GiB, the daily
backups lose their holds on deleted contents, the oldest first. If space is still lacking, the oldest trash entries and
automatic snapshots of the space with the most history go, in steps that grow, until 2 GiB are free again.

The operator can forbid the deletion of history, and a failed step stops it. Backup holds can still end then. Otherwise
users could not free a full disk by purging files (I23).
"""

import math
import time
from collections import Counter
from collections.abc import Awaitable, Callable, Sequence
from typing import Final

import structlog

from cloudverge_metaserver.chunks.servers import Servers
from cloudverge_metaserver.chunks.shortage import Shortage
from cloudverge_metaserver.database.database import Database
from cloudverge_metaserver.database.earlylosses import (
    Loss,
    Outlook,
    Reason,
    keeps_history,
    record_loss,
    set_outlook,
)
from cloudverge_metaserver.database.keptstates import cluster_time_s
from cloudverge_metaserver.upkeep.history.exclusive import Selection, find_exclusive, select_oldest
from cloudverge_metaserver.upkeep.history.freeable import Measuring
from cloudverge_metaserver.upkeep.history.roomplan import Plan, Wait, plan_room
from cloudverge_metaserver.upkeep.history.roomsteps import Baseline, RoomSteps, expect_holds, expect_pages
from cloudverge_protocol.ids import CHUNK_BYTES, ID_MAX, ChunkId, ServerId, SpaceId
from cloudverge_protocol.retention import DAY_S

_log = structlog.get_logger("cloudverge.metaserver")

# How often one pass may select and delete history in one space, for each age limit. Once is enough unless very many
# files must go.
STEPS_MAX: Final = 20

_END_HOLD: Final = """
    update meta.backups set keeps_until = clock_timestamp()
    where name = $1 and automatic and keeps_until > clock_timestamp() returning extract(epoch from taken_at)::float8
"""


class MakingRoom:
    """Takes the steps that free disk space.

    ``delete`` deletes a part of a space's history, and returns False if that must wait for a restore.
    """

    def __init__(
        self, database: Database, servers: Servers, delete: Callable[[SpaceId, Selection], Awaitable[bool]]
    ) -> None:
        self._database, self._servers, self._delete = database, servers, delete
        self._measuring = Measuring(database)
        # One for each group of servers in ``Shortage.to_measure``.
        self._measuring_alone: dict[tuple[ServerId, ...], Measuring] = {}
        self._steps = RoomSteps(database, servers)
        self._wait = Wait()
        self._proven_bytes = 0
        self.is_deleting_at_once = False

    async def run(self) -> bool:
        """Take one step; returns whether anything was deleted, because then more may be needed."""
        now_s = time.monotonic()
        is_due, whole = await self._servers.must_give_way(), await self._servers.shortage()
        checked = await self._steps.check(whole)
        is_lacking = whole is not None and whole.lacking_bytes > 0
        self._proven_bytes = (checked.proven_bytes or self._proven_bytes) if is_lacking else 0
        async with self._database.connection() as connection:
            is_kept = await keeps_history(connection)
        with_history = not is_kept and not checked.is_stopped
        shortage, barely = await self._curable(whole, with_history=with_history)
        if shortage is None:
            # No deletion seems to help now. But that can change when the servers report space that is being freed. So
            # if the job was waiting for that space, it goes on waiting for their next heartbeats.
            self._wait = Wait(now_s, now_s) if whole and self._wait.lasts(now_s) else Wait()
            plan = Plan()
        else:
            freeable = await self._measuring.everything(shortage.servers, with_history=with_history)
            self._wait = self._wait.after_seeing(freeable.released_bytes, shortage.lacking_bytes, now_s)
            plan = plan_room(shortage, freeable, self._proven_bytes)
        if checked.is_stopped and is_lacking:
            await set_outlook(self._database, Outlook.STOPPED)
        else:
            await set_outlook(
                self._database, Outlook.AT_RISK if plan.warns and with_history else Outlook.SAFE
            )
        is_allowed = checked.may_end_holds if plan.hold else checked.may_delete
        if shortage is None or not is_due or not is_allowed or self._wait.lasts(now_s):
            return False
        if not await self._take_step(shortage.servers, barely, plan):
            return False
        self._wait, self._proven_bytes = Wait(), 0
        return True

    async def _take_step(self, servers: Sequence[ServerId], barely: Sequence[ServerId], plan: Plan) -> bool:
        if plan.hold:
            return await self._end_hold(servers, plan.hold)
        if not plan.spaces:
            return False
        if barely:
            return await self._delete_at_once(barely, plan.spaces)
        # Go through all spaces for history older than a day first, and only then take newer history.
        return await self._delete_history(servers, plan.spaces, plan.wanted_bytes, (DAY_S, -math.inf))

    async def _curable(
        self, whole: Shortage | None, *, with_history: bool
    ) -> tuple[Shortage | None, list[ServerId]]:
        """Returns the part of the shortage that deleting can end, and the servers whose history must go in one step.

        These servers have barely enough history to regain space for a chunk. A deletion in several steps could free too
        little, because ``cleaning`` skips a chunk in which only a small rest has become unused.
        """
        self._measuring_alone = {
            servers: self._measuring_alone.get(servers) or Measuring(self._database)
            for servers in (whole.to_measure if whole else ())
        }
        if whole is None:
            return None, []
        at_once, in_steps = {}, {}
        for servers, measuring in self._measuring_alone.items():
            found = await measuring.everything(servers, with_history=with_history)
            at_once[servers] = found.sure_bytes(in_steps=False)
            in_steps[servers] = found.sure_bytes(in_steps=True)
        shortage, stepwise = whole.where_freeing_helps(at_once), whole.where_freeing_helps(in_steps)
        if shortage is None or (stepwise and stepwise.copy_counts == shortage.copy_counts):
            return stepwise, []
        # Another server, for example a draining one, has space for a chunk. So the full servers are not the only way to
        # let writers go on, and no deletion in one step is needed.
        if shortage.free_bytes >= CHUNK_BYTES:
            return shortage, []
        return shortage, sorted(whole.with_room_after(at_once) - whole.with_room_after(in_steps))

    async def _end_hold(self, servers: Sequence[ServerId], name: str) -> bool:
        async with self._database.transaction() as connection:
            baseline = await self._steps.baseline(connection, servers)
            taken_s = await connection.fetchval(_END_HOLD, name)
            if taken_s is None:
                return False
            await record_loss(connection, None, Reason.DISKS, Loss(holds=1, until_s=taken_s))
            await expect_holds(connection, baseline)
        _log.warning("a backup keeps no deleted contents any more, because the disks are full", backup=name)
        return True

    async def _delete_at_once(self, servers: Sequence[ServerId], spaces: Sequence[SpaceId]) -> bool:
        """Delete all history that has contents on these servers, in one step.

        ``cleaning`` waits meanwhile. If it ran halfway through, the pages that are released afterwards could be too few
        for it to clean their chunks again.
        """
        self.is_deleting_at_once = True
        try:
            return await self._delete_history(servers, spaces, ID_MAX, (-math.inf,))
        finally:
            self.is_deleting_at_once = False

    async def _delete_history(
        self, servers: Sequence[ServerId], spaces: Sequence[SpaceId], wanted: int, ages_s: Sequence[float]
    ) -> bool:
        async with self._database.connection() as connection:
            baseline = await self._steps.baseline(connection, servers)
        has_deleted, freed = False, Counter[ChunkId]()
        for age_s in ages_s:
            for space in spaces:
                for _ in range(STEPS_MAX):
                    chosen = await self._select(servers, space, wanted, age_s)
                    if not chosen.size_bytes or not await self._delete_checked(
                        space, chosen, baseline, freed
                    ):
                        break
                    for measuring in (self._measuring, *self._measuring_alone.values()):
                        measuring.forget(space)
                    freed.update(chosen.freed)
                    wanted, has_deleted = wanted - chosen.freed_bytes, True
                    if wanted <= 0:
                        return True
        return has_deleted

    async def _delete_checked(
        self, space: SpaceId, chosen: Selection, baseline: Baseline, so_far: Counter[ChunkId]
    ) -> bool:
        """Delete ``chosen``; returns False if that must wait.

        The expected gain is stored first, so that even after a crash the deletion is compared with the disk.
        """
        async with self._database.transaction() as connection:
            await expect_pages(connection, baseline, so_far + Counter(chosen.freed))
        if await self._delete(space, chosen):
            return True
        async with self._database.transaction() as connection:
            await expect_pages(connection, baseline, so_far)
        return False

    async def _select(
        self, servers: Sequence[ServerId], space: SpaceId, wanted_bytes: int, age_s: float
    ) -> Selection:
        async with self._database.snapshot() as connection:
            before_s = await cluster_time_s(connection) - age_s
            exclusive = await find_exclusive(connection, servers, space)
            return await select_oldest(connection, exclusive, wanted_bytes, before_s)
