"""The rights of this mount to a space that several mounts use: what it may do now, and the requests for more.

A mount answers programs from its own copy, and commits later. So two mounts must never change one unit at the same
time, and none may read a unit that another is changing. ``heldleases`` has the states of a unit. The rules L1 to L12
are in docs/ARCHITECTURE.md.

Every operation asks first whether it may read or change its units. If not, it waits in ``acquire`` and starts again.
``run`` keeps a long poll (EVENTS) open, which the metaserver answers with a recall when another mount needs some units.
``LeaseHolder.answer`` then pauses new changes of these units and commits the old ones, and ``give_back`` ends the
right.

Example: Ann's laptop holds /docs, and Bob's desktop wants to save report.odt there. The desktop waits in ``acquire``.
The laptop gets a recall, commits its changes in /docs, and releases the folder. The desktop's reply then arrives. It
applies Ann's changes first, and only then uses its lease.

A mount that uses the space alone holds all of it, so its operations only check ``is_free``, and no single unit.

A right counts only while the session is valid by the clock of this machine, because the metaserver may give it to
another mount afterwards. While the servers are away, the mount works with what it has, and needs no rights.
"""

import math
from collections import deque
from collections.abc import Awaitable, Callable, Sequence
from typing import Final, Protocol

import structlog
import trio
from msgspec.structs import replace

from cloudverge_client.servers.heldleases import HeldLeases
from cloudverge_client.servers.lease import boottime
from cloudverge_client.servers.sessioninfo import Standing
from cloudverge_client.servers.soleuse import Leaving, NameComing, SoleUse, Units
from cloudverge_client.status import MountStatus
from cloudverge_client.waiting import RetryPolicy, Signal
from cloudverge_protocol.errors import CloudVergeError, Code, Denied, Refused, Unavailable
from cloudverge_protocol.ids import ROOT_INODE, InodeId, Seq
from cloudverge_protocol.messages import (
    LEASE_WAIT_S,
    UNITS_MAX,
    WHOLE_SPACE,
    Acquire,
    AcquireReply,
    Change,
    Empty,
    Events,
    EventsReply,
    Recall,
    Release,
    SessionRef,
)

PATIENCE_S: Final = 20.0  # an operation fails after it has waited this long for other mounts
RETRY: Final = RetryPolicy(0.5)
REPORT_RETRY: Final = RetryPolicy(0.1)
NEW_LOCK_S: Final = 60.0
# How long a guest's lookup waits before it is told that another mount keeps the name, for a rename that waits for an
# upload.
LOOKUP_WAIT_S: Final = 1.0
CROWDED: Final = UNITS_MAX * 9 // 10  # a mount that holds this many units waits before it takes more
# The kinds of a recall. After LET_READ, the mount may go on reading the units, and after GIVE_UP it may not.
# STOP_READING goes to a mount that had no lease on them.
LET_READ: Final = 1
GIVE_UP: Final = 2
STOP_READING: Final = 3

_log = structlog.get_logger()


class LeaseSource(Protocol):
    """The part of the metaserver's client that is used here."""

    async def events(self, request: Events) -> EventsReply: ...
    async def acquire(self, request: Acquire) -> AcquireReply: ...
    async def release(self, request: Release) -> Empty: ...


class LeaseHolder(Protocol):
    """The part of the mount that has the metadata and the uncommitted changes. ``Leases`` calls it."""

    async def take_in(self, seq: int, changes: Sequence[Change]) -> None:
        """Return when all changes up to ``seq`` are known."""

    async def answer(self, recall: Recall) -> None:
        """Return when the recall is answered."""

    def is_quick(self, recall: Recall) -> bool:
        """Whether the recall concerns nothing that the mount holds, so that it needs no commit and may go first."""

    async def restore_locks(self) -> None:
        """Send all file locks to the metaserver again, if it has lost them at the start of a new term."""

    def opened(self) -> tuple[InodeId, ...]:
        """All open files and folders."""

    def space_changed(self, seq: int, changes: Sequence[Change]) -> None:
        """Learn that the space has reached ``seq``, by these ``changes``."""

    def others_changed(self) -> None:
        """Called when ``Leases.others`` has changed, or after a granted lease, which shows if the mount is alone."""


class _Request:
    """An ACQUIRE in progress, which equal requests share.

    ``once`` has the units that the caller may read once in their committed state, because their holder is slow.
    """

    def __init__(self) -> None:
        self.ended = trio.Event()
        self.once: Units = ()
        self.is_name_kept = False


class Leases(SoleUse):
    """The rights of a mount to a shared space.

    Before ``begin``, while the state in the cache folder is restored, operations need no rights.
    """

    _holder: LeaseHolder
    _nursery: trio.Nursery  # set by ``run``

    def __init__(
        self,
        session: Standing,
        source: LeaseSource,
        clock: Callable[[], float] = boottime,
    ) -> None:
        super().__init__()
        self.session, self._source, self._clock = session, source, clock
        self._has_begun = False
        self.term = self._heard = self._request = 0
        self._has_term = trio.Event()
        self._has_all = False
        # Exists while a recall is being answered, and is set afterwards.
        self._pause: trio.Event | None = None
        self._leaving = Leaving(set())
        self._newest = 0  # the newest version of leases that the metaserver has sent
        self._under_way: dict[tuple[frozenset[int], frozenset[int]], _Request] = {}
        self._request_ended = Signal()
        self._answer_ended = Signal()
        # The recalls that are not answered yet; the metaserver bounds their number.
        self._recalls = deque[Recall]()
        self._has_paused_grant = False
        self._work_arrived = Signal()
        self._told_others = -1
        self._locked_at = -math.inf
        # True until the session's first EVENTS reply, after which it asks for its first rights.
        self._is_new = True
        self._granted_at = self._used_at = 0.0
        self.seq = Seq(0)  # the newest seq of the space that the metaserver has sent
        self.others: tuple[str, ...] = ()  # the other devices that use the space
        self.waits_for: tuple[str, ...] = ()  # devices that have not answered a recall, or keep a unit

    def begin(self, holder: LeaseHolder) -> None:
        """Require rights from now on, because programs may use the space."""
        self._holder, self._has_begun = holder, True

    # --- for operations ----------------------------------------------------------------------------------

    def is_free(self) -> bool:
        """See ``SoleUse``."""
        if self._has_all:
            self._used_at = now = self._clock()
            if now < self.session.valid_until:
                return True
        return self.session.contact.is_away or not self._has_begun

    def is_valid(self) -> bool:
        """See ``SoleUse``."""
        return self._clock() < self.session.valid_until

    def has_new_lock(self) -> bool:
        """See ``SoleUse``."""
        return self._clock() < self._locked_at + NEW_LOCK_S

    def note_lock(self, *, is_held: bool) -> None:
        """Note that the metaserver has granted a file lock, or that the last lock has ended."""
        self._locked_at = self._clock() if is_held else -math.inf

    def may_change(self, unit: int) -> bool:
        """See ``SoleUse``."""
        self._used_at = now = self._clock()
        ours = self.known.may_change(InodeId(unit)) and unit not in self._leaving
        return ours and now < self.session.valid_until

    def may_read(self, unit: int) -> bool:
        """See ``SoleUse``."""
        self._used_at = now = self._clock()
        if self.known.may_read(InodeId(unit)):
            return now < self.session.valid_until
        return unit in self.committed or WHOLE_SPACE in self.committed

    async def room(self) -> None:
        """See ``SoleUse``. The list of held units must fit into a message, which takes ``UNITS_MAX``.

        The list can grow that long, because a folder stays held until its files are uploaded.
        """
        if self._is_crowded():
            with self.session.contact.limited(0):
                await self._answer_ended.until(lambda: not self._is_crowded(), PATIENCE_S)

    def _is_crowded(self) -> bool:
        """Whether the mount holds nearly ``UNITS_MAX`` units.

        Above the limit this is false, because waiting would not help. That happens if the mount has kept very many
        files after a recall of the whole space.
        """
        return CROWDED <= len(self.known.held) <= UNITS_MAX

    def made(self, folder: int) -> None:
        """See ``SoleUse``."""
        if self.known.is_by_parts:
            return
        self.known.made(InodeId(folder))
        if self._leaving.is_all:
            self._leaving.units.add(folder)

    async def acquire(self, change: Units, read: Units = ()) -> Units:
        """See ``SoleUse``. Raises Refused(BUSY) if another mount does not return a unit in time."""
        contact = self.session.contact
        if contact.is_failing_over:
            await contact.changed.until(lambda: not contact.is_failing_over, RETRY.pause_s())
            return ()
        if self._clock() >= self.session.valid_until:
            await self.session.refresh()
            return ()
        if self.session.confined and change:
            read = frozenset(read).intersection(change)
        else:
            read = frozenset(read).difference(change)
        wanted = frozenset(change), frozenset(read)
        if self._pause is not None and self._is_paused(*change, *read):
            await self._pause.wait()
            return ()
        if (earlier := self._under_way.get(wanted)) is not None:
            await earlier.ended.wait()
            if earlier.is_name_kept:
                raise NameComing
            if not earlier.once or self._is_paused(*change, *read):
                return ()
            # The earlier request has only got permission to read the committed state once. The metaserver may have
            # given it before this call began, and the holder may have committed more since, so ask again. All callers
            # that have waited share that next request, or some would starve.
            if (later := self._under_way.get(wanted)) is not None:
                await later.ended.wait()
                return later.once
        self._under_way[wanted] = request = _Request()
        try:
            with self.session.contact.limited(0):
                request.once = await self._acquire(*wanted)
            return request.once
        except NameComing:
            request.is_name_kept = True
            raise
        finally:
            del self._under_way[wanted]
            self.waits_for = ()
            request.ended.set()
            self._request_ended.notify()

    def _is_paused(self, *units: int) -> bool:
        return any(unit in self._leaving for unit in units)

    async def _acquire(self, change: frozenset[int], read: frozenset[int]) -> Units:
        self._request += 1
        number, give_up_at = self._request, trio.current_time() + PATIENCE_S
        looked_up, read = read & change, read - change
        wait_s = LOOKUP_WAIT_S if looked_up else LEASE_WAIT_S / 4
        parts: tuple[InodeId, ...] = ()
        # A guest is not told the home folders of its files, so it cannot name their units. It asks for the whole space,
        # and names the inodes that it needs as ``parts``.
        if self.session.confined and change:
            parts, change = tuple(map(InodeId, change)), frozenset((WHOLE_SPACE,))
        elif self.session.confined:
            parts, read = tuple(map(InodeId, read)), frozenset((WHOLE_SPACE,))
        while True:
            await self._has_term.wait()
            left_s = give_up_at - trio.current_time()
            if left_s <= 0:
                devices = " and ".join(self.waits_for) or "another device"
                raise Refused(Code.BUSY, f"{devices} is still storing changes: try again later")
            asked, ref = self.term, self.session.ref()
            request = Acquire(
                ref.session, ref.incarnation, ref.lease_epoch, asked, number, tuple(map(InodeId, change)),
                tuple(map(InodeId, read)), min(wait_s, left_s), self.known.version, self.seq, parts,
            )  # fmt: skip
            try:
                reply = await self._source.acquire(request)
            except Denied as error:
                self.session.doubt()
                raise Unavailable(Code.UNAVAILABLE, error.message) from None
            if reply.term != asked:
                self.begin_term(reply.term)
            elif reply.once and reply.waits_for and self.has_new_lock() and left_s > PATIENCE_S / 2:
                # Do not read the committed state yet. We have just got a file lock, and the slow holder may have
                # changed the protected files under that lock.
                await REPORT_RETRY.pause()
            elif await self._take(reply):
                return reply.once
            elif not looked_up.isdisjoint(reply.kept):
                raise NameComing

    async def _take(self, reply: AcquireReply) -> bool:
        """Take the rights that the reply grants, after applying the changes committed before it (rule L8).

        Returns False if the reply grants nothing, or belongs to an earlier term.
        """
        self.waits_for = reply.waits_for
        if not (reply.change or reply.read or reply.once):
            return False
        await self._holder.take_in(reply.seq, reply.changes)
        # If a recall is being answered, do not use the new rights yet. New changes would add to what the mount must
        # commit before it can answer.
        while self._pause is not None:
            self._has_paused_grant = True
            self._work_arrived.notify()
            await self._pause.wait()
        if reply.term != self.term:
            # Drop these rights. A new term has begun, and the metaserver may have rebuilt its leases from our list
            # already, which lacks these units.
            return False
        self.session.note_use(reply.used_bytes, reply.used_inodes, reply.seq)
        self.seq = max(self.seq, reply.seq)
        self._newest = max(self._newest, reply.version)
        if not self.session.confined:
            self.known.told(reply.version, reply.taken)
        for unit, version in reply.change:
            self.known.granted_to_change(unit, version)
        if self.session.confined and reply.change:
            self.known.is_by_parts = not self.has_all
        for unit, version in reply.read:
            if self.session.confined and unit != WHOLE_SPACE:
                self.known.granted_part(unit, version)
            else:
                self.known.granted_to_read(unit, version)
        self._granted_at = self._clock()
        self._update()
        self._holder.others_changed()
        return True

    # --- for the answers to recalls ----------------------------------------------------------------------

    @property
    def whole_since(self) -> int | None:
        """The version of the lease on the whole space, or None if the mount does not hold it now."""
        is_valid = self._clock() < self.session.valid_until
        return self.known.held.get(WHOLE_SPACE) if is_valid else None

    @property
    def has_all(self) -> bool:
        """Whether the mount holds the whole space."""
        return WHOLE_SPACE in self.known.held

    async def turn_ended(self, turn_s: float, idle_s: float) -> None:
        """Before a recall is answered, give this mount's operations up to ``turn_s`` to use a new lease (rule L4).

        It waits while a request for a lease is in progress, or while the last lease is younger than ``turn_s`` and was
        used within ``idle_s``.
        """
        with trio.move_on_after(turn_s):
            while True:
                left_s = min(self._granted_at + turn_s, self._used_at + idle_s) - self._clock()
                is_coming = any(change for change, _ in self._under_way)
                if left_s <= 0 and not is_coming:
                    return
                with trio.move_on_after(turn_s if is_coming else left_s):
                    await self._request_ended.wait()

    async def other_work_waits(self, can_wait: Callable[[Recall], bool]) -> None:
        """Return when the recall that is being answered holds up a new lease, or a recall that cannot wait."""
        await self._work_arrived.until(
            lambda: self._has_paused_grant or not all(map(can_wait, self._recalls))
        )

    def is_idle(self, idle_s: float) -> bool:
        """Whether the mount relies on rights that it has not used for ``idle_s``."""
        return self.known.reads and self._clock() > self._used_at + idle_s

    def pause(self, leaving: Leaving) -> None:
        """Block new changes of these units, because they are being committed. ``resume`` must follow.

        Until then, leases that the metaserver grants are not used.
        """
        if self._pause is None:
            self._pause = trio.Event()
        self._leaving = leaving
        self._update()

    def resume(self) -> None:
        """End the pause after a recall was answered. Operations may go on, or ask for new rights."""
        if self._pause is not None:
            self._pause.set()
            self._pause = None
        self._leaving, self._has_paused_grant = Leaving(set()), False
        self._answer_ended.notify()
        self._update()

    def give_back(self, recall: Recall, unused: Units, kept: Units) -> Units:
        """Give up the ``unused`` units, and those of the recall except for ``kept``. Returns all units still held.

        The answer to the recall must list all units still held. The metaserver may have granted us the whole space
        meanwhile, and must then know which parts of it we keep.
        """
        units = recall.units
        # A guest is not told which units others have, so each recall ends all its reading.
        if self.session.confined:
            self.known.recalled(recall.number, units, may_read=True, kept=list(map(InodeId, kept)))
            units = (WHOLE_SPACE,)
        self.known.recalled(
            recall.number, units, may_read=recall.kind == LET_READ, kept=list(map(InodeId, kept)),
            unused=[InodeId(unit) for unit in unused if unit not in units],
        )  # fmt: skip
        self._update()
        return self.known.held.keys() - {WHOLE_SPACE}

    async def rest(self, forget: Callable[[], Awaitable[None]]) -> None:
        """Give up all rights until the next operation. The caller has paused the mount and committed all changes."""
        if self._under_way:
            return
        units = tuple(self.known.held)
        version = self.known.rest(self._newest)
        self._update()
        await forget()
        await self.report(0, units, version=version, rests=True)

    async def release(self, units: Units) -> None:
        """See ``SoleUse``. The caller has paused the mount and committed all changes."""
        version = self.known.released([InodeId(unit) for unit in units], self._newest)
        await self.report(0, units, version=version)

    def confirm(self, recall: Recall) -> None:
        """Report in the background that this mount has stopped reading, so that the next recall need not wait."""
        units, held = (*recall.units, WHOLE_SPACE), self.known.held.keys() - {WHOLE_SPACE}
        self._nursery.start_soon(
            self._send, self._release_of(recall.number, units, 0, held), self.session.ref()
        )

    def keep(self, recall: Recall) -> None:
        """Report that this mount keeps all that it holds. That changes no lease, so it is sent in the background."""
        release = self._release_of(recall.number, (), 0, recall.units)
        self._nursery.start_soon(self._send, release, self.session.ref())

    async def report(
        self, number: int, units: Units, *, version: int = 0, kept: Units = (), rests: bool = False
    ) -> None:
        """Send the answer to the recall ``number``, or with 0 a release without a recall. Retries until it arrives."""
        await self._send(self._release_of(number, units, version, kept, rests=rests), self.session.ref())

    def _release_of(
        self, number: int, units: Units, version: int, kept: Units, *, rests: bool = False
    ) -> Release:
        ref = self.session.ref()
        return Release(
            ref.session, ref.incarnation, ref.lease_epoch, self.term, number, version,
            tuple(map(InodeId, units)), tuple(map(InodeId, kept)), rests,
        )  # fmt: skip

    async def _send(self, request: Release, ref: SessionRef) -> None:
        while request.term == self.term and ref == self.session.ref():
            try:
                await self._source.release(replace(request, opened=self._holder.opened()))
                return
            except Unavailable:
                await REPORT_RETRY.pause()
            except CloudVergeError as error:
                _log.info("a lease was not returned", reason=error.message)
                self.session.doubt()
                return

    def _update(self) -> None:
        self._has_all = self.has_all and self._pause is None

    # --- news --------------------------------------------------------------------------------------------

    async def run(self) -> None:
        """Poll the metaserver for events, and answer its recalls. Runs until cancelled."""
        async with trio.open_nursery() as nursery:
            self._nursery = nursery
            nursery.start_soon(self._answer_all)
            while True:
                restored = None
                while not self._heard and restored != self.term:
                    restored = self.term
                    await self._holder.restore_locks()
                ref = self.session.ref()
                request = Events(
                    ref.session, ref.incarnation, ref.lease_epoch, self.term, self._heard, self.seq, self._told_others,
                    tuple(self.known.held.items()), self.known.reads, opened=self._holder.opened(),
                )  # fmt: skip
                try:
                    reply = await self._source.events(request)
                except Unavailable:
                    await RETRY.pause()
                except CloudVergeError as error:
                    _log.info("no news from the metaserver", reason=error.message)
                    self.session.doubt()
                    await RETRY.pause()
                else:
                    self._hear(reply)
                    if self._is_new:
                        self._is_new = False
                        nursery.start_soon(self._begin)

    async def _answer_all(self) -> None:
        while await self._work_arrived.until(lambda: self._recalls):
            oldest, *later = self._recalls
            # Quick recalls go first, but only those that wait now, so that the oldest cannot starve.
            for recall in (*later, oldest):
                if recall is oldest or self._holder.is_quick(recall):
                    self._recalls.remove(recall)
                    await self._holder.answer(recall)

    async def _begin(self) -> None:
        """Get rights before a program needs them, because the servers may be away then."""
        try:
            await self.acquire((), (ROOT_INODE,))
        except CloudVergeError as error:
            _log.info("no lease yet", reason=error.message)

    def _hear(self, reply: EventsReply) -> None:
        if reply.term != self.term:
            return self.begin_term(reply.term)
        for recall in sorted(reply.recalls, key=lambda recall: recall.number):
            if recall.number > self._heard:  # a recall can be sent twice, but is answered only once
                self._heard = recall.number
                self._recalls.append(recall)
                self._work_arrived.notify()
        self._told_others = len(reply.others)
        if reply.others != self.others:
            self.others = reply.others
            self._holder.others_changed()
        if reply.seq > self.seq:
            self.seq = reply.seq
            self._holder.space_changed(reply.seq, reply.changes)

    def begin_term(self, term: int) -> None:
        """Begin a new term, in which the metaserver has forgotten all leases. The next EVENTS request lists ours."""
        # A lower term means that the metaserver's machine was rolled back. Its new versions of leases can be lower than
        # those that we know, and would be ignored as outdated.
        if term < self.term:
            self._newest = 0
            self.known.forget_versions()
        self.term, self._heard = term, 0
        self._has_term.set()

    def reset(self) -> None:
        """Drop all rights, because the session has been opened again."""
        foreign, self.known = self.known.foreign, HeldLeases()
        foreign.clear()
        foreign[WHOLE_SPACE] = 0
        # Keep this dict object, because the mount's kernel cache has a reference to it.
        self.known.foreign = foreign
        self._heard, self._is_new = 0, True
        self._newest = 0  # after a restore of the database, versions can be lower
        self.resume()

    def status(self) -> MountStatus:
        """The status: the kind of lease, the other devices that use the space, and those that we wait for."""
        lease = "OFFLINE" if self.session.contact.is_away else "SHARING" if self.others else "EXCLUSIVE"
        return {"lease": lease, "shared_with": list(self.others), "waits_for": list(self.waits_for)}
