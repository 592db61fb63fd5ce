"""Replaces time, randomness and threads for this whole process. Call ``install`` before the product is imported."""

import itertools
import os
import random
import time

import anyio.to_thread
import trio
import trio.testing

EPOCH_S = 1_800_000_000
BOOTED_S = 1000.0
STEP_S = 20e-6  # each step of a task takes time, so a loop that waits for the clock ends
THREAD_S = 500e-6

_running = []  # the clock, during ``run``


def now():
    """Virtual seconds since the start."""
    return _running[0].current_time()


def spend(seconds):
    _running[0].jump(seconds)


def install():
    def replace(name, virtual):
        real = getattr(time, name)
        setattr(time, name, lambda *arguments: virtual() if _running else real(*arguments))

    for name in ("monotonic", "perf_counter", "clock_gettime", "thread_time", "process_time"):
        replace(name, lambda: BOOTED_S + now())
    replace("time", lambda: EPOCH_S + now())
    replace("time_ns", lambda: EPOCH_S * 10**9 + int(now() * 1e9))
    trio.to_thread.run_sync = _in_trio_thread
    anyio.to_thread.run_sync = _in_anyio_thread
    os.fsync = os.fdatasync = lambda descriptor: None


async def _in_trio_thread(function, *arguments, **options):
    await trio.lowlevel.checkpoint_if_cancelled()
    with trio.CancelScope(shield=True):
        await trio.sleep(random.uniform(0, THREAD_S))
        try:
            return function(*arguments)
        finally:
            await trio.sleep(random.uniform(0, THREAD_S))


async def _in_anyio_thread(function, *arguments, **options):
    return function(*arguments)


def hash_by_age(*classes):
    """Objects of these classes are in sets, whose order must not depend on addresses."""
    serials, numbers = {}, itertools.count()

    def create(cls, *arguments, **options):
        made = object.__new__(cls)
        serials[id(made)] = next(numbers)
        return made

    for cls in classes:
        cls.__new__, cls.__hash__ = create, lambda self: serials[id(self)]


class _Steps(trio.abc.Instrument):
    runnable = 0  # with the running task. trio's own count lacks the rest of the running batch

    def task_scheduled(self, task):
        self.runnable += 1

    def after_task_step(self, task):
        self.runnable -= 1
        spend(STEP_S)


_steps = _Steps()


def skip_to(at):
    """Advance the clock if no other task would run until then; returns whether. It costs much less than a sleep."""
    if _steps.runnable > 1:
        return False
    others, wait_s = trio.lowlevel.current_statistics(), at - now()
    if others.run_sync_soon_queue_size or others.seconds_to_next_deadline <= wait_s:
        return False
    spend(wait_s)
    return True


def run(seed, main):
    """Run ``await main()``. A process can do this once."""
    random.seed(seed)
    os.urandom = random._urandom = random.Random(f"urandom {seed}").randbytes
    trio._core._run._ALLOW_DETERMINISTIC_SCHEDULING = True  # as in pytest-trio
    trio._core._run._r.seed(seed)
    virtual = trio.testing.MockClock(autojump_threshold=0)
    virtual._real_clock = lambda: 0.0  # it would ask itself
    _running.append(virtual)
    return trio.run(main, clock=_running[0], instruments=[_steps])
