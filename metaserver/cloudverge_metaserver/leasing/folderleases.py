"""The leases of one space: which mount may change a unit, and which mounts may read it. Pure.

A *unit* is the part of a space that one lease covers, named by an inode number: a folder with the files in it, or a
single file. It is in one of three states:

- *shared*: it has no lease. Every mount that reads the space may read it.
- *pending*: a mount has asked to change it, and other mounts have not all confirmed that they stopped reading it.
- *held*: one mount may change it, and no other mount reads it.

A request that meets a lease of another mount *recalls* it: the holder is asked to commit and to release the unit. A
request to change a shared unit *claims* it: the unit is pending until all readers have answered a recall, too.

Example: Ann's laptop holds /docs, and Bob's desktop wants to list it. Ann gets a recall of the kind LET_READ, commits,
and releases /docs, which is now shared. When she saves again, she claims /docs, and Bob gets STOP_READING. After his
answer, she holds it. If Bob now wants to change /docs, Ann gets GIVE_UP, and her release hands the lease directly to
him. No claim is needed then, because nobody reads a held unit.

So a unit changes hands only after its holder has released it, or was fenced. The holder commits first, except for
doubtful changes, which it may leave uncommitted and reconcile later. And a mount changes nothing that another one still
reads, except for a single read of the committed state (*once*, see ``spaceleases``). Every new lease and every recall
raises ``version``. Mounts use it to ignore messages that were overtaken (``heldleases`` in the client).

``WHOLE_SPACE`` is the unit that contains all others. A mount that uses the space alone gets it for every request. The
mount returns it when another mount needs any part, and may go on holding (*keep*) some folders and files then. A
guest's mount asks for the whole space, because it is not told the home folders of its files. If a long upload of
another mount is in the way, the guest instead claims each folder, file and name that it changes, and asks for each
folder and file that it reads.
"""

from collections.abc import Collection, Iterable, Mapping
from dataclasses import dataclass, field
from enum import IntEnum
from typing import Final, NamedTuple

from cloudverge_protocol.errors import Code, Unavailable
from cloudverge_protocol.ids import InodeId, SessionId
from cloudverge_protocol.messages import WHOLE_SPACE

LEASES_MAX: Final = 250_000  # leases of one mount


class Kind(IntEnum):
    """What a mount is asked to do with units.

    ``_recall`` skips a unit if the mount has an unanswered recall of it, of the same or a higher kind.
    """

    LET_READ = 1  # commit, and stop changing them
    GIVE_UP = 2  # commit, and stop both changing and reading them
    STOP_READING = 3  # stop reading shared units, which another mount has claimed


class Lease(NamedTuple):
    """The lease of one unit."""

    session: SessionId
    version: int
    # The number of the STOP_READING recall that some readers have not answered yet, or 0 if the unit is held.
    pending: int = 0
    # The lease was not granted on request. The mount kept the unit when it returned a larger one, or created the
    # folder, or reported the lease after a restart of the metaserver. So it may have changed the unit before
    # ``version``.
    is_inherited: bool = False


class Recall(NamedTuple):
    """A request to one mount to return units. It exists until the mount has answered it or is fenced."""

    kind: Kind
    units: frozenset[InodeId]


class Wanted(NamedTuple):
    """The units that a waiting request names."""

    change: frozenset[InodeId]
    read: frozenset[InodeId]

    @property
    def all(self) -> frozenset[InodeId]:
        """The units to change and the units to read."""
        return self.change | self.read


class Grant(NamedTuple):
    """The answer to a request: units that a mount may change and read, each with the version of this right."""

    change: dict[InodeId, int]
    read: dict[InodeId, int]


class Plan(NamedTuple):
    """What a request must do next. It is granted only if it needs no recall, no claim and no waiting."""

    recalls: dict[SessionId, list[InodeId]]  # holders to recall from now, with the units
    claims: list[InodeId]  # shared units that this session claims
    waits: bool  # another mount must answer first, or an older request goes first


@dataclass
class FolderLeases:
    """All leases, recalls and waiting requests of a space."""

    version: int = 0
    leases: dict[InodeId, Lease] = field(default_factory=dict)  # the newest last
    recalls: dict[tuple[int, SessionId], Recall] = field(default_factory=dict)  # by number and session
    waiting: dict[tuple[SessionId, int], Wanted] = field(default_factory=dict)  # the oldest first
    readers: set[SessionId] = field(default_factory=set)  # mounts that rely on shared units

    # --- requests ----------------------------------------------------------------------------------------

    def acquire(
        self, me: SessionId, request: int, wanted: Wanted, *, is_urgent: bool = False
    ) -> Grant | None:
        """Try to grant a request, and make the recalls and claims that it needs.

        Returns None if the request must be tried again after another mount has answered. A request that ``is_urgent``
        comes from a mount that owes a unit. It does not wait for older requests for the whole space: they are waiting
        for that unit, so both would wait for ever.
        """
        self.readers.add(me)
        if self._is_alone(me):
            return self._take_all(me)
        self._check_room(me, wanted.change - {WHOLE_SPACE})
        self.waiting[me, request] = wanted
        if self._must_stop_reading(me):
            return None
        older = self._protected(me, request)
        if is_urgent and WHOLE_SPACE not in wanted.all:
            older = {session: units - {WHOLE_SPACE} for session, units in older.items()}
        found = self.plan(me, wanted, older)
        for session, units in found.recalls.items():
            changed = units if WHOLE_SPACE in wanted.change else wanted.change.intersection(units)
            self._recall(session, Kind.GIVE_UP, frozenset(changed))
            self._recall(session, Kind.LET_READ, frozenset(units) - frozenset(changed))
        claims_wait = [self._claim(me, unit) for unit in found.claims]
        if found.recalls or found.waits or any(claims_wait):
            return None
        del self.waiting[me, request]
        whole = self.leases.get(WHOLE_SPACE)
        if whole is not None and whole.session == me and not whole.pending:
            return Grant({WHOLE_SPACE: whole.version}, {})
        return Grant(
            {unit: self._version_of(unit) for unit in wanted.change},
            {unit: self._version_of(unit) for unit in wanted.read - wanted.change},
        )

    def plan(self, me: SessionId, wanted: Wanted, protected: Mapping[SessionId, frozenset[InodeId]]) -> Plan:
        """The next step of a request.

        ``protected`` are the units that older requests of a session name. Such a unit is not recalled from that
        session: otherwise two mounts that want the same units would take them from each other for ever.
        """
        recalls: dict[SessionId, list[InodeId]] = {}
        claims, waits = [], False
        for unit in sorted(wanted.all):
            in_the_way = self._others_in(unit, me)
            for part, lease in in_the_way:
                older = protected.get(lease.session, frozenset())
                if lease.pending or part in older or WHOLE_SPACE in older:
                    waits = True
                else:
                    recalls.setdefault(lease.session, []).append(part)
            mine = self.lease_of(unit)
            if not in_the_way and unit in wanted.change:
                if mine is None and any(
                    unit in older or WHOLE_SPACE in older
                    for session, older in protected.items()
                    if session != me
                ):
                    waits = True  # the unit was released for an older request, which is about to be repeated
                elif mine is None:
                    claims.append(unit)
                waits |= mine is not None and bool(mine.pending)
        return Plan(recalls, claims, waits)

    def release(
        self,
        me: SessionId,
        number: int,
        version: int,
        units: Iterable[InodeId],
        kept: Iterable[InodeId] = (),
    ) -> None:
        """A mount has answered recall ``number``, or released units unasked (0).

        A message can arrive late or twice, when the mount has been granted one of the units again. So a lease stays if
        it is newer than the recall or, without a recall, newer than ``version``. ``kept`` are parts of the units that
        the mount goes on holding.
        """
        kept = tuple(kept)
        self._check_room(me, kept)
        recall = self.recalls.pop((number, me), None)
        ended = set()
        for unit in units:
            lease = self.leases.get(unit)
            if lease is None or lease.session != me:
                continue
            if lease.pending:
                # The mount's claim stays, but needs a newer version: the mount would ignore a grant that is older than
                # the recall which it has just answered.
                if recall is not None and lease.version < number:
                    self.version += 1
                    self.leases[unit] = self.leases.pop(unit)._replace(version=self.version)
            elif lease.version < number if recall is not None else lease.version <= version:
                del self.leases[unit]
                ended.add(unit)
        for unit in kept if ended else ():
            if self.lease_of(unit) is None:
                self.version += 1
                self.leases[unit] = Lease(me, self.version, is_inherited=True)
        if recall is not None and recall.kind is Kind.GIVE_UP:
            for unit in sorted(recall.units if WHOLE_SPACE in ended else recall.units & ended):
                self._hand_over(unit)
        if (
            recall is not None
            and recall.kind is not Kind.LET_READ
            and WHOLE_SPACE in recall.units
            and not kept
        ):
            # A mount that keeps a folder stays a reader, because it must get a recall when another mount claims a file
            # in that folder.
            self.readers.discard(me)
        self._settle(number)

    def remind(self, me: SessionId, file: InodeId, folder: InodeId) -> None:
        """Recall a file together with its folder, which another mount has kept.

        That mount then uploads the file before its other files.
        """
        holder = self.holders((folder,), me).get(folder)
        is_asked = any(file in recall.units for recall in self.recalls.values())
        if holder is not None and file not in self.leases and not is_asked:
            self.version += 1
            self.recalls[self.version, holder] = Recall(Kind.LET_READ, frozenset((file, folder)))

    def recall_unused(self, session: SessionId) -> None:
        """Send a recall without units.

        With its answer to LET_READ or GIVE_UP, a mount also returns the units that it does not use.
        """
        if all(asked != session for _, asked in self.recalls):
            self.version += 1
            self.recalls[self.version, session] = Recall(Kind.LET_READ, frozenset())

    def made(self, me: SessionId, folders: Iterable[InodeId]) -> None:
        """A mount has created these folders, and holds them. No other mount knows them yet."""
        whole = self.leases.get(WHOLE_SPACE)
        if whole is None or whole.session != me:
            for unit in folders:
                self.version += 1
                self.leases[unit] = Lease(me, self.version, is_inherited=True)

    def rest(self, me: SessionId) -> None:
        """A mount has said that it reads no shared units any more, so later claims need not wait for it."""
        self.readers.discard(me)

    def abandon(self, me: SessionId, request: int) -> None:
        """A mount has stopped waiting for a request."""
        self.waiting.pop((me, request), None)

    def declare(self, me: SessionId, held: Iterable[InodeId], *, reads: bool) -> None:
        """After a restart of the metaserver, a mount reports the leases that it has."""
        for unit in held:
            self.version += 1
            self.leases.setdefault(unit, Lease(me, self.version, is_inherited=True))
            self.readers.add(me)  # a holder must hear of claims to the files in its folders
        if reads:
            self.readers.add(me)

    def fence(self, session: SessionId) -> None:
        """A session has expired: it has no lease any more, and no mount waits for its answers."""
        self.readers.discard(session)
        for unit in [unit for unit, lease in self.leases.items() if lease.session == session]:
            del self.leases[unit]
        for key in [key for key in self.waiting if key[0] == session]:
            del self.waiting[key]
        for number, other in [key for key in self.recalls if key[1] == session]:
            del self.recalls[number, other]
            self._settle(number)

    # --- leases ------------------------------------------------------------------------------------------

    def lease_of(self, unit: InodeId) -> Lease | None:
        """The lease that covers a unit."""
        return self.leases.get(unit) or self.leases.get(WHOLE_SPACE)

    def holders(self, units: Iterable[InodeId], me: SessionId) -> dict[InodeId, SessionId]:
        """The parts of these units in which another mount may have uncommitted changes, each with that mount."""
        parts = (each for unit in units for each in self._others_in(unit, me))
        return {part: lease.session for part, lease in parts if not lease.pending}

    def taken(self, me: SessionId, since: int) -> dict[InodeId, int]:
        """The units that other mounts hold or claim, if that began after version ``since``."""
        found = {}
        for unit, lease in reversed(self.leases.items()):
            if lease.version <= since:
                break
            if lease.session != me:
                found[unit] = lease.version
        return found

    def _others_in(self, unit: InodeId, me: SessionId) -> list[tuple[InodeId, Lease]]:
        """The leases of other mounts that cover this unit or a part of it."""
        if unit == WHOLE_SPACE:
            return [(part, lease) for part, lease in self.leases.items() if lease.session != me]
        lease = self.lease_of(unit)
        return [(unit, lease)] if lease is not None and lease.session != me else []

    def _is_alone(self, me: SessionId) -> bool:
        """Whether no other mount uses the space."""
        return (
            self.readers == {me}
            and not self.recalls
            and all(session == me for session, _ in self.waiting)
            and all(lease.session == me for lease in self.leases.values())
        )

    def _must_stop_reading(self, me: SessionId) -> bool:
        """Whether this mount has an unanswered recall to stop reading the whole space.

        It gets no grant until the answer arrives, because that answer may be on its way, and returns everything.
        """
        return any(
            session == me and recall.kind is not Kind.LET_READ and WHOLE_SPACE in recall.units
            for (_, session), recall in self.recalls.items()
        )

    def _take_all(self, me: SessionId) -> Grant:
        self.waiting.clear()
        if WHOLE_SPACE not in self.leases:
            self.version += 1
            self.leases = {WHOLE_SPACE: Lease(me, self.version)}
        return Grant({WHOLE_SPACE: self.leases[WHOLE_SPACE].version}, {})

    def _check_room(self, me: SessionId, units: Collection[InodeId]) -> None:
        """Raise Unavailable if a mount would hold too many units. A mount could invent any number of them."""
        if len(self.leases) + len(units) > LEASES_MAX:
            mine = sum(lease.session == me for lease in self.leases.values())
            if mine + len(set(units) - self.leases.keys()) > LEASES_MAX:
                raise Unavailable(
                    Code.BUSY, "this mount holds too many folders: unmount it and mount it again"
                )

    def _version_of(self, unit: InodeId) -> int:
        """The version for the grant of a unit: that of its lease, or the current version if it is shared.

        A mount may have released the unit already, in a message that has not arrived yet. The version of its old lease
        tells it that this grant is outdated.
        """
        lease = self.lease_of(unit)
        return self.version if lease is None else lease.version

    def _protected(self, me: SessionId, request: int) -> dict[SessionId, frozenset[InodeId]]:
        """The units that requests older than this one name, by session."""
        found: dict[SessionId, frozenset[InodeId]] = {}
        for (session, number), wanted in self.waiting.items():
            if (session, number) == (me, request):
                break
            found[session] = found.get(session, frozenset()) | wanted.all
        return found

    def _recall(self, session: SessionId, kind: Kind, units: frozenset[InodeId]) -> None:
        asked = [
            recall.units for key, recall in self.recalls.items() if key[1] == session and recall.kind >= kind
        ]
        if rest := units.difference(*asked):
            self.version += 1
            self.recalls[self.version, session] = Recall(kind, rest)

    def _claim(self, me: SessionId, unit: InodeId) -> bool:
        """Take a shared unit, and recall it from its readers. Returns whether there are any to wait for."""
        self.version += 1
        others = self.readers - {me}
        self.leases[unit] = Lease(me, self.version, self.version if others else 0)
        for session in others:
            self.recalls[self.version, session] = Recall(Kind.STOP_READING, frozenset((unit,)))
        return bool(others)

    def _hand_over(self, unit: InodeId) -> None:
        """Give a unit that no mount reads to the mount that has waited longest to change it."""
        if self.lease_of(unit) is not None or (unit == WHOLE_SPACE and self.leases):
            return
        for (session, _), wanted in self.waiting.items():
            if unit != WHOLE_SPACE and WHOLE_SPACE in wanted.change:
                # An older request for the whole space goes first. Otherwise two members could pass the unit to each
                # other for ever while a guest waits.
                return
            if unit in wanted.change:
                self.version += 1
                self.leases[unit] = Lease(session, self.version)
                return

    def _settle(self, number: int) -> None:
        """Once all mounts have answered recall ``number``, the claim that waited for it becomes a held lease."""
        if any(key[0] == number for key in self.recalls):
            return
        for unit, lease in self.leases.items():
            if number and lease.pending == number:
                self.leases[unit] = lease._replace(pending=0)
