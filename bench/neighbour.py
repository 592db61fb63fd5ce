#!/usr/bin/env python3
"""neighbour.py: how much a hostile user slows the others. Ends with 1 if a limit is missed.

The floods and the attack are those of tests/faults, on a cluster that this program starts.
"""

import sys
from contextlib import closing
from pathlib import Path

sys.path.insert(0, str(Path(__file__).parents[1]))

from tests.faults.test_hostile_neighbour import beside_an_attack
from tests.faults.test_lying_flood import FLOODS, encoded, pour
from tests.fixtures.accounts import settle
from tests.fixtures.cluster import Cluster
from tests.fixtures.flooding import measured
from tests.fixtures.liars import liar_at_home

WAIT_MAX_S = 2.0
SPEED_MIN = 0.5


def main():
    with closing(Cluster()) as cluster:
        cluster.up()
        neighbour, waits = settle(cluster, "carol"), []
        for name, (make, _) in FLOODS.items():
            with closing(liar_at_home(cluster, neighbour)) as liar:
                lines = [encoded(messages) for messages in make(liar)]
                waits.append(measured(cluster, neighbour, lambda: pour(liar, lines)).longest_s)
            print(f"{name}: another user waits at most {waits[-1]:.2f} s (limit {WAIT_MAX_S})")
        with closing(liar_at_home(cluster, neighbour)) as liar:
            part, _ = beside_an_attack(cluster, liar, 10, 500)
        print(f"beside an attack, a mount has {part:.0%} of its speed (limit {SPEED_MIN:.0%})")
    return int(max(waits) > WAIT_MAX_S or part < SPEED_MIN)


if __name__ == "__main__":
    sys.exit(main())
