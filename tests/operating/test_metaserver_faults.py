"""Three metaservers and many busy spaces, while one after another is killed or stopped."""

import json
import os
import random
import subprocess
import sys
import threading
import time
from collections import defaultdict
from statistics import median

import pytest

from tests.fixtures.cluster import is_running, wait_until
from tests.fixtures.metaservers import NAMES, homes, ranked, serves, stopped, team_spaces, tickets_for

ROOT = os.path.dirname(os.path.dirname(os.path.dirname(__file__)))
PAUSE_S = 0.5


class Savers(threading.Thread):
    """``busyspaces``, and what it has printed."""

    def __init__(self, cluster, user, names):
        super().__init__(daemon=True)
        words = [cluster.home, user, cluster.new_path("cache"), PAUSE_S, *names]
        self.process = subprocess.Popen(
            [sys.executable, "-m", "tests.fixtures.busyspaces", *map(str, words)],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            cwd=ROOT,
        )
        self.names, self.saves, self.whole = names, defaultdict(list), {}
        self.start()

    def run(self):
        for line in self.process.stdout:
            told = json.loads(line)
            if "whole" in told:
                self.whole[told["space"]] = set(told["whole"])
            else:
                self.saves[told["space"]].append(told)

    def wait_for_all(self):
        """Until each space has begun and finished another save."""
        now_s = time.time()

        def has_saved(name):
            assert self.process.poll() is None
            return any(save["began_s"] > now_s and not save["error"] for save in self.saves[name][-3:])

        wait_until(lambda: all(map(has_saved, self.names)), 120, "all spaces save", every_s=0.2)

    def between(self, name, began_s, ended_s):
        return [save for save in self.saves[name] if save["ended_s"] > began_s and save["began_s"] < ended_s]

    def finish(self):
        self.process.stdin.close()
        assert self.process.wait(3600) == 0
        self.join()

    def close(self):
        with self.process:
            self.process.kill()
            self.join()


def assert_one_home(cluster, names, tickets):
    """A metaserver that serves a space must be the one in its row, if that has not changed meanwhile."""
    before = homes(cluster)
    serving = [
        (name, space) for name in names for space in tickets if serves(cluster, name, tickets[space], space)
    ]
    after = homes(cluster)
    for name, space in serving:
        assert space not in before or before[space] != after.get(space) or before[space][0] == name
    return len(serving)


def break_one(cluster, savers, victim, how, tickets):
    """Returns when the others have taken over."""
    pid = cluster.server(victim)["pid"]
    if how == "kill":
        cluster.kill(victim)
        savers.wait_for_all()
    else:
        with stopped(cluster, victim):
            savers.wait_for_all()
        assert_one_home(cluster, [victim], tickets)  # it has just woken up, and still believes in its spaces
        wait_until(lambda: not is_running(pid), 60, "the replaced metaserver ends")


@pytest.mark.timeout(7200)
@pytest.mark.parametrize(
    ("count", "rounds"),
    [(9, 2), pytest.param(30, int(os.environ.get("ROUNDS", "100")), marks=pytest.mark.soak)],
    ids=["twice", "often"],
)
def test_no_save_is_lost_no_space_has_two_homes_and_other_spaces_see_no_error(make_cluster, count, rounds):
    cluster = make_cluster(options=("--metaservers", "3", "--no-web"))
    cluster.up()
    spaces, owner = team_spaces(cluster, count)
    savers, pauses = Savers(cluster, owner.name, list(spaces)), defaultdict(list)
    faults = [(NAMES[0], "stop"), (NAMES[1], "kill")]  # each of them leads at its time
    faults += [(random.choice(NAMES), random.choice(("kill", "stop"))) for _ in range(rounds - 2)]
    try:
        savers.wait_for_all()
        settled = {space: name for space, (name, _) in homes(cluster).items()}
        assert len(set(settled.values())) > 1
        for number, (victim, how) in enumerate(faults, 1):
            print(f"round {number}: {how} {victim}", flush=True)
            tickets, began_s = tickets_for(owner, spaces.values()), time.time()
            break_one(cluster, savers, victim, how, tickets)
            cluster.up()
            wait_until(lambda: len(ranked(cluster)) == 3, 60, "all three work")
            assert_one_home(cluster, NAMES, tickets)
            wait_until(
                lambda: {s: name for s, (name, _) in homes(cluster).items()} == settled, 60, "spaces return"
            )
            savers.wait_for_all()
            assert assert_one_home(cluster, NAMES, tickets_for(owner, spaces.values())) == count
            for name, space in spaces.items():
                saves, is_hit = savers.between(name, began_s, time.time()), settled[space] == victim
                assert is_hit or not (errors := [save["error"] for save in saves if save["error"]]), errors
                pauses[how, is_hit].append(max(save["ended_s"] - save["began_s"] for save in saves))
        savers.finish()
    except BaseException:
        for name in NAMES:
            print(f"log of {name}:\n{cluster.log(name)[-6000:]}")
        raise
    finally:
        savers.close()
    for name, saves in savers.saves.items():
        assert {save["number"] for save in saves if not save["error"]} <= savers.whole[name]
    report(savers, pauses)


def report(savers, pauses):
    saves = [save for each in savers.saves.values() for save in each]
    errors = [save["error"] for save in saves if save["error"]]
    print(f"{len(saves)} saves, {len(errors)} errors {errors[:3]}")
    for (how, is_hit), each in sorted(pauses.items()):
        whose = "its spaces" if is_hit else "other spaces"
        print(f"{how}, {whose}: longest save {median(each):.1f} s in the median, {max(each):.1f} s at most")
