"""The rule for steps against a small model of one disk, on which anything happens between two readings."""

import random

import pytest

from cloudverge_metaserver.upkeep.history.stepcheck import (
    Gauge,
    Need,
    Pool,
    State,
    Step,
    judge,
    reading_of,
    with_new_steps,
)

MIB = 1 << 20
LIMIT, STEP, POOL = 400 * MIB, 64 * MIB, Pool((1,))


class Disk:
    """``keeps``: what happens to the pages of deleted history. None: the disk gets them back."""

    def __init__(self, keeps):
        self.keeps, self.free, self.stored, self.freed, self.unfreed = keeps, LIMIT - STEP, 1 << 40, 0, 0
        self.cache = self.temporary = self.taken = self.coincidences = 0
        self.steps = []

    @property
    def need(self):
        return (
            Need.REFUSES_WRITERS if self.free < STEP else Need.LACKS_ROOM if self.free < LIMIT else Need.NONE
        )

    def reading(self):
        return reading_of(
            POOL, [Gauge(1, "", False, 0, self.free - self.unfreed, self.stored, self.freed)], 0
        )

    def look(self, is_overdue):
        judged = (judge(step, self.reading(), self.need, is_overdue=is_overdue) for step in self.steps)
        self.steps = [step for step in judged if step is not None]

    def give_way(self, meanwhile):
        """One pass of the metaserver. ``meanwhile`` happens before the servers report."""
        self.look(True)
        if self.need == Need.NONE or not all(step.allows_next for step in self.steps):
            return meanwhile()
        self.steps, self.taken = (
            with_new_steps(self.steps, [Step(POOL, STEP, self.reading())]),
            self.taken + 1,
        )
        if self.keeps == "no holes":
            self.unfreed += STEP
        else:
            self.stored, self.freed = self.stored - STEP, self.freed + STEP
            self.free += 0 if self.keeps else STEP
        before = self.free
        meanwhile()
        self.coincidences += self.free > before
        return self.look(False)

    def write(self, cached=0):
        if self.need != Need.REFUSES_WRITERS:
            size = 20 * MIB
            self.stored, self.cache = self.stored + size, self.cache + cached * size
            self.free -= size + cached * size

    def write_through_a_cache(self):
        self.write(cached=2)

    def shrink_the_cache(self):
        self.free, self.cache = self.free + self.cache, 0

    def fill_an_open_chunk(self):
        """That goes on while the disk refuses new chunks."""
        self.stored, self.free = self.stored + 16 * MIB, self.free - 16 * MIB

    def write_through_a_cache_and_free(self):
        if self.need != Need.REFUSES_WRITERS:
            self.freed, self.free, self.cache = (
                self.freed + 40 * MIB,
                self.free - 40 * MIB,
                self.cache + 40 * MIB,
            )

    def write_and_free(self):
        if self.need != Need.REFUSES_WRITERS:
            self.freed += 32 * MIB

    def make_or_remove_a_temporary_file(self):
        size = 0 if self.temporary else 150 * MIB
        self.free, self.temporary = self.free + self.temporary - size, size

    def rest(self):
        pass


@pytest.mark.parametrize("keeps", ["snapshots", "no holes"])
def test_a_disk_that_keeps_the_pages_loses_four_steps_at_most_unless_other_space_appears_during_one(keeps):
    """Such a coincidence looks like the gain of its step, and so allows the next one and its retry."""
    for seed in range(300):
        disk, chance = Disk(keeps), random.Random(seed)
        disk.unfreed = chance.choice((0, 3000 * MIB))
        events = disk.write, disk.write_and_free, disk.make_or_remove_a_temporary_file, disk.rest
        for _ in range(200):
            disk.give_way(chance.choice(events))
        assert disk.taken <= 4 + 2 * disk.coincidences, seed


def test_writers_and_their_caches_stop_a_healthy_disk_only_by_hiding_three_retries_in_a_row():
    for seed in range(300):
        disk, chance = Disk(None), random.Random(seed)
        events = disk.write, disk.write_through_a_cache, disk.shrink_the_cache, disk.write_and_free, disk.rest
        for _ in range(200):
            disk.give_way(chance.choice(events))
            assert all(step.state != State.FAILED or step.retries == 3 for step in disk.steps), seed


def test_writers_who_fill_their_open_chunks_excuse_only_three_retries():
    disk = Disk("snapshots")
    for _ in range(100):
        disk.give_way(disk.fill_an_open_chunk)
    assert disk.taken == 4


def test_a_writer_who_also_frees_contents_only_disturbs_a_step():
    disk = Disk(None)
    disk.give_way(disk.write_through_a_cache_and_free)
    disk.look(True)
    assert [step.state for step in disk.steps] == [State.DISTURBED]
