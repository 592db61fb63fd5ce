"""The duration of a refused sign-in does not tell whether the account exists.

The usual tests compare the work of both kinds of sign-ins, because times depend on the load of the machine. The soak
tests need a quiet machine. They alternate between both kinds, and compare the difference between their medians with the
differences between random halves of one kind, which are only noise.
"""

import functools
import random
import re
import statistics
import time
from contextvars import ContextVar, copy_context

import argon2
import asyncpg
import pytest

from cloudverge_auth import loginrate
from cloudverge_auth.loginrate import Rate

pytestmark = pytest.mark.anyio

SPLITS = 400
UNLIMITED = Rate(10**9, 1e-6)
WRONG = "wrong password"
SOME_MILLISECONDS = argon2.PasswordHasher(time_cost=1, memory_cost=8192, parallelism=1)  # a hash


def noise_of(times: list[float], rng: random.Random) -> float:
    """The difference of medians that only one of 200 random divisions into halves exceeds."""
    differences = []
    for _ in range(SPLITS):
        shuffled = rng.sample(times, len(times))
        half = len(times) // 2
        differences.append(abs(statistics.median(shuffled[:half]) - statistics.median(shuffled[half:])))
    return sorted(differences)[-SPLITS // 200]


def tells_apart(one: list[float], other: list[float]) -> bool:
    """Whether the medians differ by more than the noise within each kind."""
    rng = random.Random(1)
    difference = abs(statistics.median(one) - statistics.median(other))
    return difference > max(noise_of(one, rng), noise_of(other, rng))


def test_the_measurement_detects_a_small_difference_but_ignores_noise():
    rng = random.Random(2)
    one, other = ([rng.lognormvariate(0, 0.3) for _ in range(1000)] for _ in range(2))
    assert not tells_apart(one, other)
    assert tells_apart(one, [value + 0.1 for value in other])


@pytest.fixture
async def accounts(auth, monkeypatch):
    passwords = auth.services.accounts._passwords
    monkeypatch.setattr(passwords, "_hasher", SOME_MILLISECONDS)
    await passwords.prepare()
    for limit in ("PER_PAIR", "PER_ADDRESS", "PER_USER"):
        monkeypatch.setattr(loginrate, limit, UNLIMITED)
    await auth.sign_up("existing")
    await auth.sign_up("disabled")
    await auth.sql("update users set disabled_at = now() where name = 'disabled'")


async def refused(auth, name):
    answer = await auth.post("/v1/login", user=name, password=WRONG, device="x")
    assert answer.status_code == 401


@pytest.fixture
def timed(auth, accounts):
    """Measures refused sign-ins of two names alternately. Returns the times by name."""

    async def attempt(name):
        start = time.perf_counter()
        await refused(auth, name)
        return time.perf_counter() - start

    async def measure(names, pairs):
        for name in names * 20:
            await attempt(name)  # warm-up: connections, prepared statements, rows of the rate limit
        times = {name: [] for name in names}
        for number in range(pairs):
            for name in names if number % 2 else reversed(names):
                times[name].append(await attempt(name))
        return times.values()

    return measure


@pytest.fixture
def work_of(auth, accounts, monkeypatch):
    """Returns the SQL statements of a refused sign-in, and the parameters of its password hashes, in their order."""
    steps = ContextVar("steps")  # so that the statements of background jobs do not count

    def record(owner, method, describe):
        real = getattr(owner, method)

        def recording(self, first, *others, **options):
            steps.get([]).append(describe(first))
            return real(self, first, *others, **options)

        monkeypatch.setattr(owner, method, recording)

    passwords = auth.services.accounts._passwords
    run = passwords._run
    monkeypatch.setattr(passwords, "_run", lambda work: run(functools.partial(copy_context().run, work)))
    record(argon2.PasswordHasher, "verify", argon2.extract_parameters)
    for method in ("execute", "executemany", "fetch", "fetchrow", "fetchval"):
        # asyncpg gives each savepoint a new number.
        record(asyncpg.Connection, method, lambda query: re.sub(r"savepoint_\w+", "savepoint", query))

    async def measure(name):
        steps.set([])
        await refused(auth, name)
        # A request reads the cluster's clock only if the last reading is a second old, whatever the account.
        return [step for step in steps.get() if "auth.clock c" not in str(step)]

    return measure


@pytest.fixture
def shortcut(auth, monkeypatch):
    """The fault that these tests must find: an absent account costs no hash."""
    passwords = auth.services.accounts._passwords
    check = passwords.check

    async def check_only_known(known, password):
        return known is not None and await check(known, password)

    monkeypatch.setattr(passwords, "check", check_only_known)


@pytest.mark.parametrize("kind", ["absentee", "disabled"])
async def test_a_refused_sign_in_does_the_same_work_whether_or_not_the_account_exists(work_of, kind):
    expected = await work_of("existing")
    assert {type(step) for step in expected} == {str, argon2.Parameters}
    assert await work_of(kind) == expected


async def test_the_comparison_of_work_detects_a_shortcut_for_absent_accounts(work_of, shortcut):
    assert len(await work_of("absentee")) == len(await work_of("existing")) - 1


@pytest.mark.soak
@pytest.mark.timeout(600)
@pytest.mark.parametrize("kind", ["absentee", "disabled"])
async def test_the_time_of_a_refused_sign_in_does_not_reveal_whether_the_account_exists(timed, kind):
    assert not tells_apart(*await timed(("existing", kind), 1000))


@pytest.mark.soak
@pytest.mark.timeout(600)
async def test_the_measurement_detects_a_shortcut_for_absent_accounts(timed, shortcut):
    assert tells_apart(*await timed(("existing", "absentee"), 1000))
