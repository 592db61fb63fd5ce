"""Runs seeds of the simulation until one fails. The exit code is 1 then."""

import argparse
import itertools
import os
import random
import signal
import sys
import time

from tests.simulation.world import clock, mutations


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--scenario", nargs="+", help="also of cases.py; default: all of scenarios.py")
    parser.add_argument("--seed", type=int, default=random.randrange(10**7), help="the first one")
    parser.add_argument("--seeds", type=int, default=1, help="how many")
    parser.add_argument("--minutes", type=float, default=0, help="go on with more seeds for this time")
    parser.add_argument("--without", choices=mutations.FIXES, help="take this fix out of the product")
    parser.add_argument("--keep-going", action="store_true", help="do not stop at a failure")
    parser.add_argument("--trace", action="store_true", help="print what happens")
    options = parser.parse_args()
    if sys.flags.hash_randomization:
        os.execve(sys.executable, sys.orig_argv, os.environ | {"PYTHONHASHSEED": "0"})
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))  # so that the database and the folders are removed
    clock.install()
    if options.without:
        mutations.take_out(options.without)
    from tests.simulation.world import runs, scenarios  # they import the product

    until = time.monotonic() + 60 * options.minutes
    seeds = itertools.takewhile(
        lambda seed: seed < options.seed + options.seeds or time.monotonic() < until,
        itertools.count(options.seed),
    )
    chosen = ((name, seed) for seed in seeds for name in options.scenario or scenarios.SCENARIOS)
    # Without a fix, the oracle must find the fault by what programs see.
    has_passed = runs.run_all(
        chosen, is_traced=options.trace, goes_on=options.keep_going, checks_leases=not options.without
    )
    return 0 if has_passed else 1


if __name__ == "__main__":
    sys.exit(main())
