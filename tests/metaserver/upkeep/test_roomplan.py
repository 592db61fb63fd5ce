"""History goes early only if the disks lack free bytes, and only the history whose deletion makes room."""

import itertools
import math
from functools import partial
from typing import NamedTuple

import pytest

from cloudverge_metaserver.access.freespace import Room, shares
from cloudverge_metaserver.chunks.placement import ServerState
from cloudverge_metaserver.chunks.shortage import Disk, Shortage, disks_of, shortage_of
from cloudverge_metaserver.upkeep.history.roomplan import (
    REPORTED_AFTER_S,
    WAIT_MAX_S,
    Freeable,
    Plan,
    Wait,
    plan_room,
)

MIB, GIB = 1 << 20, 1 << 30


def disk(free, size, server=1, open_chunks=0):
    return Disk((ServerState(server, "host", 1, "", free, open_chunks),), size)


def plan(free, history=None, holds=None, size=100 * GIB):
    holds = holds or {}
    freeable = Freeable(max(holds.values(), default=0), holds, history or {})
    return plan_for(disk(free, size), freeable)


def plan_for(found, freeable):
    shortage = shortage_of([found], 1).where_freeing_helps({found.ids: freeable.total_bytes})
    return plan_room(shortage, freeable) if shortage else Plan()


@pytest.mark.parametrize(("free", "size"), [(13 * GIB, 100 * GIB), (40 * GIB, 4000 * GIB), (GIB, 2 * GIB)])
def test_a_disk_with_enough_free_bytes_has_no_shortage_at_any_percentage(free, size):
    assert shortage_of([disk(free, size)], 1) is None


def test_the_disk_for_the_last_copy_decides():
    disks = [disk(GIB, 100 * GIB, 1), disk(50 * GIB, 100 * GIB, 2), disk(5 * GIB, 100 * GIB, 3)]
    assert shortage_of(disks, 1) is None
    assert shortage_of(disks, 2) == Shortage(5 * GIB, 2 * GIB, (1, 3))
    assert shortage_of(disks, 3).lacking_bytes == GIB


def test_a_warning_comes_before_anything_is_deleted():
    assert plan(5 * GIB, {1: 30 * GIB}) == Plan(warns=True)
    assert plan(GIB, {1: 30 * GIB}) == Plan(warns=True, spaces=(1,), wanted_bytes=GIB // 20)


@pytest.mark.parametrize(("proven", "wanted"), [(0, 32 * MIB), (40 * MIB, 160 * MIB), (GIB, 1948 * MIB)])
def test_a_step_is_small_unless_the_last_one_has_made_room(proven, wanted):
    shortage = shortage_of([disk(100 * MIB, 100 * GIB)], 1)
    assert plan_room(shortage, Freeable(0, {}, {1: 30 * GIB}), proven).wanted_bytes == wanted


@pytest.mark.parametrize(("free", "size"), [(5 * GIB, 13), (GIB, 20 * MIB), (0, 13), (0, 20 * MIB)])
def test_history_that_would_make_no_room_stays_without_a_warning(free, size):
    assert plan(free, {1: size}, {"daily": size}) == Plan()


@pytest.mark.parametrize("size", [128 * MIB, 200 * MIB, 256 * MIB, 512 * MIB, GIB, 100 * GIB])
@pytest.mark.parametrize("open_chunks", [0, 2])
def test_a_disk_that_refuses_chunks_loses_history_exactly_if_it_then_takes_one_again(size, open_chunks):
    for free, history in itertools.product(range(0, 64 * MIB, 3 * MIB), range(5 * MIB, 100 * MIB, 5 * MIB)):
        found = disk(free, size, open_chunks=open_chunks)
        decided = plan_for(found, Freeable(0, {}, {1: history}))
        assert bool(decided.spaces) == (free + history >= 64 * MIB)
        assert not decided.spaces or free + decided.wanted_bytes > 64 * MIB
        assert found.is_tight, "or cleaning would not free what was deleted"


class Server(NamedTuple):
    free: int
    history: int
    size: int = 100 * GIB
    is_draining: bool = False

    def could_take_a_chunk(self):
        return self.free + self.history >= 64 * MIB and not self.is_draining


def make_room(servers, copy_counts, shared_disk=""):
    """A model of servers that each have a limit of their own. Returns them when no step is left."""
    servers = list(servers)
    while True:
        state = partial(ServerState, host="host", port=1, rack="", disk=shared_disk)
        states = [
            state(n, free_bytes=each.free, draining=each.is_draining, is_at_limit=each.free < 64 * MIB)
            for n, each in enumerate(servers)
        ]
        found = shortage_of(disks_of([(each, servers[each.server].size) for each in states]), *copy_counts)
        found = found and found.where_freeing_helps(
            {ids: sum(servers[n].history for n in ids) for ids in found.to_measure}
        )
        holders = {n: servers[n] for n in found.servers if servers[n].history} if found else {}
        total = sum(each.history for each in holders.values())
        if not holders or not (step := plan_room(found, Freeable(0, {}, {1: total}))).spaces:
            return servers
        for n, each in holders.items():
            freed = min(each.history, -(-step.wanted_bytes // len(holders)))
            servers[n] = each._replace(free=each.free + freed, history=each.history - freed)


@pytest.mark.parametrize("copy_counts", [(1,), (2,), (3,), (2, 3), (4,)])
@pytest.mark.parametrize("shared_disk", ["", "sda"])
def test_only_servers_that_then_take_chunks_lose_history_and_every_space_writes_again_if_that_is_possible(
    copy_counts, shared_disk
):
    amounts = itertools.product([0, 40 * MIB, 70 * MIB], [0, 30 * MIB, 200 * MIB], [256 * MIB, 100 * GIB])
    kinds = [*itertools.starmap(Server, amounts), Server(50 * GIB, 0), Server(1500 * MIB, 0)]
    kinds += [Server(0, GIB, is_draining=True), Server(50 * GIB, 0, is_draining=True)]
    for before in itertools.combinations_with_replacement(kinds, 3):
        after = make_room(before, copy_counts, shared_disk)
        able = sum(each.could_take_a_chunk() for each in before)
        possible = max((copies for copies in copy_counts if copies <= able), default=0)
        assert sum(each.free >= 64 * MIB for each in after) >= possible, before
        for old, new in zip(before, after, strict=True):
            assert old == new or (possible and old.could_take_a_chunk()), before


class Limited(NamedTuple):
    below_limit: int  # negative if the operator has lowered the limit below what the server stores
    history: int


def make_room_on_one_disk(disk_free, servers, copies):
    """A model of servers with limits that share one disk. Returns the bytes deleted, and whether a chunk fits."""
    deleted = 0
    while True:
        free = [max(0, min(disk_free, each.below_limit)) for each in servers]
        states = [
            ServerState(
                *(n, "host", 1, "", share),
                disk="sda",
                is_at_limit=free[n] < 64 * MIB <= disk_free,
                over_limit_bytes=max(0, 64 * MIB - servers[n].below_limit),
            )
            for n, share in enumerate(shares([Room(each, 0, "sda", disk_free) for each in free]))
        ]
        found = shortage_of(disks_of([(each, 100 * GIB) for each in states]), copies)
        found = found and found.where_freeing_helps(
            {ids: sum(servers[n].history for n in ids) for ids in found.to_measure}
        )
        holders = [n for n in found.servers if servers[n].history] if found else []
        total = sum(servers[n].history for n in holders)
        if not holders or not (step := plan_room(found, Freeable(0, {}, {1: total}))).spaces:
            return deleted, sum(each >= 64 * MIB for each in free) >= copies
        for n in holders:
            freed = min(servers[n].history, -(-step.wanted_bytes // len(holders)))
            servers[n] = Limited(servers[n].below_limit + freed, servers[n].history - freed)
            disk_free, deleted = disk_free + freed, deleted + freed


@pytest.mark.parametrize("copies", [1, 2])
@pytest.mark.parametrize("disk_free", [0, 40 * MIB, 200 * MIB, 50 * GIB])
def test_history_goes_exactly_if_the_disk_and_limits_that_were_not_lowered_then_allow_a_chunk(
    disk_free, copies
):
    amounts = itertools.product([-5 * GIB, -MIB, 0, 40 * MIB, 50 * GIB], [0, 40 * MIB, 64 * MIB, 6 * GIB])
    for before in itertools.combinations_with_replacement(itertools.starmap(Limited, amounts), 2):
        able = sum(64 * MIB - each.below_limit <= min(each.history, 128 * MIB) for each in before)
        is_possible = able >= copies and disk_free + sum(each.history for each in before) >= 64 * MIB
        deleted, fits = make_room_on_one_disk(disk_free, list(before), copies)
        assert fits == is_possible, before
        assert is_possible or not deleted, before


@pytest.mark.parametrize("free", [8 * GIB, 50 * GIB])
def test_no_history_goes_while_cancelling_a_drain_would_give_room(free):
    before = [Server(free, 0, is_draining=True), Server(GIB, 30 * GIB)]
    assert make_room(before, [1]) == before


def test_small_histories_stay_beside_large_ones_unless_they_are_many():
    assert plan(GIB, {1: 13, 2: GIB, 3: 30 * GIB}, {"daily": 13}).spaces == (3, 2)
    assert len(plan(GIB, dict.fromkeys(range(1, 1001), MIB)).spaces) > 900


def test_the_oldest_backup_that_holds_much_goes_before_any_history():
    holds = {"monday": 13, "tuesday": GIB, "wednesday": 2 * GIB}
    assert plan(GIB, {1: 30 * GIB}, holds) == Plan(warns=True, hold="tuesday")


def deletions(freed_after_s, released_by_users=0, frees=GIB):
    """A model of an hour on a disk that lacks 1 GiB; returns the times at which history is deleted.

    A deletion releases ``frees`` bytes. They are freed after ``freed_after_s``, and reported 6 s later.
    """
    wait, times = Wait(), []
    for now_s in range(3600):
        released = sum(frees for at_s in times if now_s < at_s + freed_after_s)
        reported = sum(frees for at_s in times if now_s >= at_s + freed_after_s + 6)
        shortage = Shortage(GIB + reported, 2 * GIB)
        wait = wait.after_seeing(
            released + released_by_users * (now_s % 5 == 0), shortage.lacking_bytes, now_s
        )
        if plan_room(shortage, Freeable(0, {}, {1: 30 * GIB})).spaces and not wait.lasts(now_s):
            times.append(now_s)
            wait = Wait().after_seeing(frees, shortage.lacking_bytes, now_s)
    return times


@pytest.mark.parametrize("freed_after_s", [0, 3, 60, 800])
def test_one_deletion_that_makes_enough_room_is_the_only_one_however_slow_the_freeing_is(freed_after_s):
    assert deletions(freed_after_s) == [0]


def test_a_deletion_that_frees_too_little_is_followed_by_the_next_when_its_space_is_reported():
    assert deletions(300, frees=GIB // 2) == [0, 300 + REPORTED_AFTER_S]


def test_space_that_is_never_freed_delays_each_deletion_only_for_a_limited_time():
    assert deletions(math.inf) == [turn * WAIT_MAX_S for turn in range(4)]


@pytest.mark.parametrize(("released", "first_s"), [(MIB, 0), (GIB, WAIT_MAX_S)])
def test_users_who_release_space_all_the_time_do_not_keep_the_disk_full(released, first_s):
    assert deletions(3, released_by_users=released) == [first_s]
