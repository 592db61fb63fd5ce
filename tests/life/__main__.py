"""``python -m tests.life SEED [--rounds N] [STEP ...]``: one life, as root. A round has all steps, or those named.

It starts itself again under a clock of its own, which the cluster, the mounts and all commands inherit.
"""

import argparse
import contextlib
import os
import random
import signal
import subprocess
import sys
import tempfile
import time
from pathlib import Path

from tests.fixtures.clock import VARIABLE, Clock

# Local files get the true time from the kernel. In a life in the future, each would look old as soon as it is written.
BIRTH_S = 1_262_304_000  # 2010


def live(clock, seed, rounds, names):
    from tests.life.life import Life
    from tests.life.world import World

    chance, count = random.Random(seed), 0
    clock.advance(BIRTH_S - int(time.time()), only_the_date=True)
    began_s = os.times().elapsed  # true time
    with contextlib.ExitStack() as stack:
        world = World(stack, clock, chance)
        life = Life(world, chance)
        steps = [getattr(life, name) for name in names] or life.steps
        plan = [step for _ in range(rounds) for step in chance.sample(steps, len(steps))]
        try:
            for count, step in enumerate([life.work, life.snapshot, *plan], 1):
                print(f"step {count}: {step.__name__}, after {os.times().elapsed - began_s:.0f} s")
                step()
                life.check()
            life.check_from_a_new_device()
        except Exception:
            print(world.logs())
            raise
    print(f"seed {seed}: {count} steps were right")


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("seed", type=int)
    parser.add_argument("steps", nargs="*")
    parser.add_argument("--rounds", type=int, default=1)
    given = parser.parse_intermixed_args()
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    if VARIABLE in os.environ:
        return live(Clock(Path(os.environ[VARIABLE]).parent), given.seed, given.rounds, given.steps)
    with tempfile.TemporaryDirectory(prefix="cv-clock-", dir="/tmp") as folder:
        os.chmod(folder, 0o711)
        own = {"CLOUDVERGE_WEB": "no", "XDG_CONFIG_HOME": folder}
        command = [sys.executable, "-u", "-m", "tests.life", *sys.argv[1:]]
        with subprocess.Popen(command, env=os.environ | own | Clock(Path(folder)).environment) as child:
            signal.signal(signal.SIGTERM, lambda *_: child.terminate())
            return child.wait()


sys.exit(main())
