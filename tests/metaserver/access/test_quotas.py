"""Quotas that several spaces share, and the promises to their mounts."""

import asyncio

import pytest

from cloudverge_metaserver.access.quotas import LEAST_BYTES, SHARE_BYTES, Measure, allowed, alone_of

MIB = 1 << 20
GIB = 1 << 30
MUCH = 1 << 60


def measure(**fields) -> Measure:
    nothing = dict.fromkeys(
        ("used", "quota", "owner_quota", "others", "reserved", "here", "active", "kept"), 0
    )
    return Measure(**{**nothing, "share": SHARE_BYTES, "least": LEAST_BYTES, **fields})


def test_the_lower_of_both_quotas_holds_and_the_others_count_in_the_owners():
    assert allowed(0, 0, 5) == 0
    assert allowed(100, 0, 5) == 100
    assert allowed(0, 100, 30) == 70
    assert allowed(50, 100, 30) == 50
    assert allowed(50, 100, 80) == 20
    assert allowed(0, 100, 300) == 1  # 0 would be no limit


def test_without_a_quota_nothing_is_promised():
    assert measure(used=20).promise(MUCH) == 0


def test_two_mounts_of_one_space_share_its_quota():
    assert measure(quota=100 * MIB, used=20).promise(MUCH) == 100 * MIB
    beside = measure(quota=100 * MIB, used=0, here=70 * MIB, reserved=70 * MIB, active=1)
    assert beside.promise(MUCH) == 30 * MIB


def test_a_single_active_mount_gets_the_whole_quota():
    assert measure(owner_quota=GIB, used=5, others=100).promise(6) == GIB - 100


def test_beside_another_mount_a_claim_gets_a_share():
    beside = measure(owner_quota=10 * GIB, used=GIB, active=1)
    assert beside.promise(MUCH) == GIB + SHARE_BYTES
    assert beside.promise(GIB + 5 * MIB) == GIB + 5 * MIB


def test_a_further_claim_gets_a_share_of_the_rest():
    assert measure(quota=100 * MIB + 1, used=1, active=1, kept=50 * MIB + 1).promise(MUCH) == 75 * MIB + 1


def test_the_last_bytes_are_not_cut_into_ever_smaller_parts():
    assert measure(owner_quota=6 * MIB, used=MIB, active=5).promise(MUCH) == 6 * MIB


def test_promises_to_others_are_not_given_twice():
    assert measure(owner_quota=GIB, used=0, reserved=GIB, active=1).promise(MUCH) == 1
    assert measure(owner_quota=GIB, used=100, reserved=GIB - 300, active=1).promise(MUCH) == 300


def test_a_promise_shrinks_to_the_claim_and_not_below():
    crowded = measure(owner_quota=GIB, used=0, reserved=GIB // 2, active=3, kept=GIB // 2)
    assert crowded.promise(GIB // 2) == GIB // 2
    assert crowded.promise(GIB // 4) == GIB // 4


def test_a_claim_above_the_promise_keeps_only_the_promise():
    assert measure(owner_quota=GIB, reserved=GIB - 100, active=1, kept=100).promise(MUCH) == 100


async def test_promises_for_two_spaces_never_exceed_the_owners_quota(world, make_identity):
    def ticket(space: int):
        return make_identity(space=space, owner=9, owner_quota_bytes=100 * MIB, owner_quota_inodes=1000)

    first = await world.open(ticket(71))
    assert first.opened.promised_bytes == 100 * MIB
    second = await world.open(ticket(72))
    assert second.opened.promised_bytes == 1
    claim = second.claim(MUCH, MUCH)
    assert (await world.sessions.renew(ticket(72), claim)).promised_bytes == 1
    told = await world.sessions.renew(ticket(71), first.claim(40 * MIB, 300))
    assert (told.promised_bytes, told.promised_inodes) == (40 * MIB, 300)
    told = await world.sessions.renew(ticket(72), claim)
    assert told.promised_bytes == 50 * MIB
    assert 40 * MIB + told.promised_bytes <= told.quota_bytes
    await world.sessions.close(ticket(72), second.ref)
    assert (await world.sessions.renew(ticket(71), first.claim(1, 1))).promised_bytes == 100 * MIB


@pytest.mark.parametrize(("seconds", "kept"), [(0.0, True), (100.0, False)])
async def test_a_session_that_comes_back_in_time_keeps_its_promise(world, make_identity, seconds, kept):
    def ticket(space: int):
        return make_identity(space=space, owner=9, owner_quota_bytes=100 * MIB)

    first = await world.open(ticket(71))
    await world.sql(
        "update meta.leases set expires_at = expires_at - $1::float8 * interval '1 s' returning 1", seconds
    )
    other = await world.open(ticket(72))
    assert (other.opened.promised_bytes == 1) == kept
    again = await world.open(ticket(71), cache_id=first.cache_id)
    assert (again.opened.promised_bytes == 100 * MIB) == kept


@pytest.mark.parametrize("request_of", ["renewal", "commit"])
async def test_mounts_that_wait_for_the_quota_of_an_owner_leave_the_connections_to_others(
    world, make_identity, request_of
):
    tickets = [make_identity(space=n, user=n, owner=9, owner_quota_bytes=GIB) for n in range(1, 15)]
    mounts = [await world.open(ticket) for ticket in tickets]
    other = await world.open(make_identity(space=20, user=20))

    async def ask(mount):
        if request_of == "commit":
            await mount.do(mount.create(1, b"new"))
        else:
            await world.sessions.renew(mount.who, mount.ref)

    async with world.database.transaction() as connection:
        await alone_of(connection, 9)  # as a long commit does
        waiting = [asyncio.create_task(ask(mount)) for mount in mounts]
        await asyncio.sleep(0.3)
        async with asyncio.timeout(15):
            await ask(other)
    await asyncio.gather(*waiting)
