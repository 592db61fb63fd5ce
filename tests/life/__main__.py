"""``python -m tests.life SEED [--rounds N] [--without KIND] [STEP ...]``: one life, as root.

A round has all steps, or those named, in random order. With ``--seconds``, lives with the following seeds are added
until that time has passed.

Each life is a process under a clock of its own, which the cluster, the mounts and all commands inherit.
"""

import argparse
import contextlib
import itertools
import os
import random
import signal
import sys
import time
from pathlib import Path

from tests.fixtures.clock import VARIABLE, Clock, run_under_a_clock
from tests.life.plan import KINDS, STEPS, round_of

# Local files get the true time from the kernel. In a life in the future, each would look old as soon as it is written.
BIRTH_S = 1_262_304_000  # 2010


def live(clock, seed, rounds, names, without):
    from tests.life.life import Life
    from tests.life.steps_clock import ClockSteps
    from tests.life.steps_copies import CopySteps
    from tests.life.steps_storage import StorageSteps
    from tests.life.world import World

    chance, count = random.Random(seed), 0
    clock.advance(BIRTH_S - int(time.time()), only_the_date=True)
    began_s = os.times().elapsed  # true time
    with contextlib.ExitStack() as stack:
        world = World(stack, clock, chance, without)
        life = Life(world, chance)
        owners = (
            life,
            StorageSteps(life, world),
            ClockSteps(life, world),
            CopySteps(life, world, random.Random(seed)),
        )
        steps = [getattr(owner, name) for name in names for owner in owners if hasattr(owner, name)]
        plan = [step for _ in range(rounds) for step in chance.sample(steps, len(steps))]
        if life.save_a_similar_file in steps:
            plan = [each for step in (life.work, *plan) for each in (step, life.save_a_similar_file)]
        try:
            for count, step in enumerate([life.work, life.snapshot, *plan], 1):
                print(f"step {count}: {step.__name__}, after {os.times().elapsed - began_s:.0f} s")
                step()
                life.check()
            life.check_at_the_end()
        except Exception:
            print(world.logs())
            raise
    print(f"seed {seed}: {count} steps were right, in {os.times().elapsed - began_s:.0f} s")


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("seed", type=int)
    parser.add_argument("steps", nargs="*", help=", ".join(sorted({*STEPS})))
    parser.add_argument("--rounds", type=int, default=1)
    parser.add_argument("--seconds", type=int, default=0)
    parser.add_argument("--without", action="append", choices=KINDS, default=[])
    given = parser.parse_intermixed_args()
    if unknown := {*given.steps} - {*STEPS}:
        parser.error(f"there is no step {min(unknown)}: --help lists the steps")
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    if VARIABLE in os.environ:
        clock, names = Clock(Path(os.environ[VARIABLE]).parent), round_of(given.steps, given.without)
        return live(clock, given.seed, given.rounds, names, given.without)
    options = [f"--rounds={given.rounds}", *(f"--without={kind}" for kind in given.without), *given.steps]
    end_s = time.monotonic() + given.seconds
    for seed in itertools.count(given.seed):
        if (code := run_under_a_clock("tests.life", [str(seed), *options])) or time.monotonic() >= end_s:
            return code


sys.exit(main())
