"""The mounts of one owner together never accept more bytes than the owner's quota, in any order of events."""

from types import SimpleNamespace

import pytest
from hypothesis import settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, initialize, invariant, precondition, rule

from cloudverge_client.journal.quota import Quota, Spent
from cloudverge_client.servers.promise import Promise
from cloudverge_metaserver.access.quotas import LEAST_BYTES, Measure
from cloudverge_protocol.errors import NoRoom

MIB = 1 << 20
QUOTA = 400 * MIB
SPACES = st.sampled_from((0, 0, 1, 1, 2))
PARTS = st.sampled_from((1.0, 0.5, 0.03))


class Mount:
    """The state of a mount, and the row of its session at the metaserver. A promise limits the growth by this mount."""

    def __init__(self, space: int) -> None:
        self.rights = SimpleNamespace(
            used_bytes=0, used_inodes=0, quota_inodes=0, promised_inodes=0, quota_bytes=QUOTA, promised_bytes=1,
        )  # fmt: skip
        self.promise = Promise()
        self.quota = Quota(self.rights, is_settled=lambda: True)
        self.space = space
        self.grown = self.promised = 0
        self.is_active = False
        self.claims: list[tuple[int, int]] = []  # claims under way, with the use that the mount knew
        self.answers: list[tuple[int, int]] = []  # replies under way, with the use at that time

    def note_use(self, used: int) -> None:
        self.rights.used_bytes, self.rights.promised_bytes = used, self.promise.level(used)


class Promises(RuleBasedStateMachine):
    """Two spaces of one owner; the first has two mounts.

    Each mount sends one renewal at a time. Claims and replies may be lost.
    """

    @initialize()
    def begin(self) -> None:
        self.mounts = [Mount(0), Mount(1), Mount(0)]

    def _used(self, space: int) -> int:
        return sum(mount.grown for mount in self.mounts if mount.space == space)

    def _promise(self, mount: Mount, claim: int, known: int) -> int:
        """Compute the promise as the metaserver does. Returns the allowed use of the whole space."""
        others = [other for other in self.mounts if other is not mount and other.is_active]
        used = self._used(mount.space)
        reserved = {other: max(0, other.promised - other.grown) for other in others}
        measure = Measure(
            used=used, quota=0, owner_quota=QUOTA, others=self._used(1 - mount.space),
            reserved=sum(reserved.values()),
            here=sum(amount for other, amount in reserved.items() if other.space == mount.space),
            active=len(others), kept=mount.promised + used - mount.grown, share=64 * MIB, least=LEAST_BYTES,
        )  # fmt: skip
        level = measure.promise(claim - known + used)
        mount.promised = level - (used - mount.grown)
        return level

    @rule(which=SPACES)
    def open(self, which: int) -> None:
        mount = self.mounts[which]
        if not mount.is_active:
            used = self._used(mount.space)
            mount.is_active, mount.promised = True, mount.grown - used
            mount.promise.told(self._promise(mount, 1 << 62, used), used)
            mount.note_use(used)

    @rule(which=SPACES)
    def close(self, which: int) -> None:
        mount = self.mounts[which]
        if not mount.quota.entered_bytes and not mount.claims and not mount.answers:
            mount.is_active = False

    @rule(which=SPACES, wants=st.booleans())
    def claim(self, which: int, wants: bool) -> None:
        mount = self.mounts[which]
        if mount.is_active and not mount.claims and not mount.answers:
            claim = mount.quota.claims(wants)[0]
            mount.promise.claimed(claim, mount.rights.used_bytes)
            mount.note_use(mount.rights.used_bytes)
            mount.claims.append((claim, mount.rights.used_bytes))

    @rule(which=SPACES, is_lost=st.booleans())
    def receive_claim(self, which: int, is_lost: bool) -> None:
        mount = self.mounts[which]
        if mount.claims:
            level = self._promise(mount, *mount.claims.pop())
            if not is_lost:
                mount.answers.append((level, self._used(mount.space)))

    @rule(which=SPACES)
    def lose(self, which: int) -> None:
        self.mounts[which].claims.clear()

    @rule(which=SPACES)
    def receive_answer(self, which: int) -> None:
        mount = self.mounts[which]
        if mount.answers:
            level, used = mount.answers.pop()
            mount.promise.told(level, used)
            mount.note_use(used)

    @rule(which=SPACES, part=PARTS)
    def write(self, which: int, part: float) -> None:
        mount = self.mounts[which]
        amount = int((mount.rights.promised_bytes - mount.quota.used_bytes) * part)
        if mount.is_active and amount > 0:
            mount.quota.check_bytes(amount)
            with pytest.raises((Spent, NoRoom)):
                mount.quota.check_bytes(max(amount, mount.rights.promised_bytes - mount.quota.used_bytes) + 1)
            mount.quota.entered_bytes += amount

    @rule(which=SPACES, part=PARTS)
    def commit(self, which: int, part: float) -> None:
        mount = self.mounts[which]
        amount = int(mount.quota.entered_bytes * part)
        mount.grown += amount
        mount.quota.entered_bytes -= amount
        mount.promise.committed(amount)
        mount.note_use(self._used(mount.space))

    @rule(which=SPACES, part=PARTS)
    def remove(self, which: int, part: float) -> None:
        mount = self.mounts[which]
        mount.grown -= int(self._used(mount.space) * part)
        mount.note_use(self._used(mount.space))

    @rule(which=SPACES, wants=st.booleans())
    def renew(self, which: int, wants: bool) -> None:
        self.claim(which, wants)
        self.receive_claim(which, False)
        self.receive_answer(which)

    @invariant()
    @precondition(lambda self: hasattr(self, "mounts"))
    def all_accepted_bytes_fit_into_the_quota(self) -> None:
        accepted = sum(mount.grown + mount.quota.entered_bytes for mount in self.mounts)
        assert accepted <= QUOTA + 3  # an empty promise is 1, because 0 means that there is no quota


def test_two_mounts_do_not_both_use_the_room_of_a_deleted_file():
    world = Promises()
    world.begin()
    world.open(0)
    world.write(0, 1.0)
    world.commit(0, 1.0)
    world.open(2)
    world.remove(0, 1.0)
    for which in (0, 2):
        world.commit(which, 1.0)  # its reply tells the new use
        world.write(which, 1.0)
    world.all_accepted_bytes_fit_into_the_quota()


TestPromises = Promises.TestCase
TestPromises.settings = settings(max_examples=300, stateful_step_count=40, deadline=None)
