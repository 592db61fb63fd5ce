"""The children with simple programs instead of servers: order, failure, restart, stop."""

import os
import signal
import sys
import time
from dataclasses import replace
from itertools import pairwise

import pytest

from cloudverge_embedded.processes import Identity
from cloudverge_embedded.restarts import Phase
from cloudverge_embedded.settings import Restart


def test_children_start_in_the_order_of_their_needs(fleet, stand_in, wait_for, folder):
    plan = [stand_in("c", needs=("b",)), stand_in("b", needs=("a",)), stand_in("a", "task")]
    fleet.follow(plan, Restart.ALWAYS)
    fleet.request()
    wait_for(fleet, lambda: fleet.is_ready)
    started = [folder.home_of(name).stat().st_ctime_ns for name in ("a", "b", "c")]
    assert all(earlier < later for earlier, later in pairwise(started))


def test_a_failing_child_is_reported_with_the_end_of_its_log(fleet, stand_in, wait_for):
    fleet.follow([stand_in("bad", "fail")], Restart.NEVER)
    fleet.request()
    wait_for(fleet, lambda: fleet.troubles)
    assert "bad ended with exit code 1" in fleet.troubles[0]
    assert "the stand-in says no" in fleet.troubles[0]


def test_a_child_that_never_gets_ready_is_killed_and_reported(fleet, stand_in, wait_for):
    fleet.follow([stand_in("mute", "silent", limit_s=0.2)], Restart.NEVER)
    fleet.request()
    wait_for(fleet, lambda: fleet.troubles)
    assert "mute was not ready after" in fleet.troubles[0]
    assert fleet.children["mute"].pid is None


def test_a_killed_child_is_restarted(fleet, stand_in, wait_for):
    fleet.follow([stand_in("a")], Restart.ALWAYS)
    fleet.request()
    wait_for(fleet, lambda: fleet.is_ready)
    first = fleet.children["a"].pid
    os.kill(first, signal.SIGKILL)
    wait_for(fleet, lambda: not fleet.is_ready)
    wait_for(fleet, lambda: fleet.is_ready)
    assert fleet.children["a"].pid not in (None, first)


def test_with_restart_never_a_killed_child_stays_down_until_it_is_requested(fleet, stand_in, wait_for):
    fleet.follow([stand_in("a"), stand_in("b")], Restart.NEVER)
    fleet.request()
    wait_for(fleet, lambda: fleet.is_ready)
    other = fleet.children["b"].pid
    os.kill(fleet.children["a"].pid, signal.SIGKILL)
    wait_for(fleet, lambda: fleet.children["a"].pid is None)
    fleet.tick(1e9)
    assert fleet.children["a"].pid is None
    fleet.request()
    wait_for(fleet, lambda: fleet.is_ready)
    assert fleet.children["b"].pid == other


def test_a_request_replaces_a_child_whose_last_threads_are_still_ending(fleet, stand_in, wait_for):
    fleet.follow([stand_in("a", "dying")], Restart.NEVER)
    fleet.request()
    wait_for(fleet, lambda: fleet.is_ready)
    first = fleet.children["a"].pid
    os.kill(first, signal.SIGUSR1)
    wait_for(fleet, lambda: Identity.of(first) is None)
    fleet.request()
    wait_for(fleet, lambda: fleet.is_ready)
    assert fleet.children["a"].pid != first


def test_a_child_that_dies_during_a_request_is_started_again_once_and_then_reported(
    fleet, stand_in, wait_for
):
    fleet.follow([stand_in("a"), stand_in("slow", "silent", limit_s=200)], Restart.NEVER)
    fleet.request()
    child = fleet.children["a"]
    wait_for(fleet, lambda: child.is_ready)
    os.kill(first := child.pid, signal.SIGKILL)
    wait_for(fleet, lambda: fleet.troubles or (child.is_ready and child.pid != first))
    assert not fleet.troubles
    os.kill(child.pid, signal.SIGKILL)
    wait_for(fleet, lambda: fleet.troubles)
    assert fleet.troubles == ["a was killed by signal 9"]


def test_a_request_reports_a_failing_child_that_was_just_being_restarted(fleet, stand_in, wait_for):
    fleet.follow([stand_in("bad", "fail")], Restart.ALWAYS)
    wait_for(fleet, lambda: fleet.is_starting)
    fleet.request()
    wait_for(fleet, lambda: fleet.troubles)
    assert "the stand-in says no" in fleet.troubles[0]


@pytest.mark.parametrize("stays", [True, False])
def test_a_request_reports_a_child_that_no_signal_ends(fleet, stand_in, wait_for, monkeypatch, stays):
    old = stand_in("a")
    fleet.follow([old], Restart.NEVER)
    fleet.request()
    wait_for(fleet, lambda: fleet.is_ready)
    pid = fleet.children["a"].pid
    with monkeypatch.context() as patch:
        patch.setattr("subprocess.Popen.send_signal", lambda *_: None)
        fleet.follow([replace(old, argv=(*old.argv, "--new"))] if stays else [], Restart.NEVER)
        fleet.request()
        fleet.tick(time.monotonic() + 60)
    assert "does not end" in fleet.troubles[0]
    os.kill(pid, signal.SIGKILL)
    wait_for(fleet, lambda: fleet.is_ready)


def test_after_giving_up_a_failing_child_is_not_tried_again_with_restart_never(fleet, stand_in, wait_for):
    fleet.follow([stand_in("bad", "fail")], Restart.NEVER)
    fleet.request()
    wait_for(fleet, lambda: fleet.troubles)
    fleet.give_up()
    fleet.tick(1e9)
    assert fleet.children["bad"].phase is Phase.DOWN


def test_a_larger_plan_adds_children_and_leaves_the_others_alone(fleet, stand_in, wait_for):
    fleet.follow([stand_in("a")], Restart.ALWAYS)
    fleet.request()
    wait_for(fleet, lambda: fleet.is_ready)
    first = fleet.children["a"].pid
    fleet.follow([stand_in("a"), stand_in("b", needs=("a",))], Restart.ALWAYS)
    fleet.request()
    wait_for(fleet, lambda: fleet.is_ready)
    assert fleet.children["a"].pid == first
    assert fleet.children["b"].pid


@pytest.mark.parametrize("behaviour", ["serve", "stubborn"])
def test_a_child_with_a_new_command_is_restarted(fleet, stand_in, wait_for, monkeypatch, behaviour):
    monkeypatch.setattr("cloudverge_embedded.child._REPLACE_LIMIT_S", 0.2)
    old = stand_in("a", behaviour)
    fleet.follow([old, stand_in("b")], Restart.NEVER)
    fleet.request()
    wait_for(fleet, lambda: fleet.is_ready)
    first, other = (fleet.children[name].pid for name in "ab")
    fleet.follow([replace(old, argv=(*old.argv, "--new")), stand_in("b")], Restart.NEVER)
    fleet.request()
    assert not fleet.is_ready
    wait_for(fleet, lambda: fleet.is_ready)
    assert fleet.children["a"].pid != first
    assert fleet.children["b"].pid == other


def test_stop_ends_dependants_first_and_kills_the_stubborn(fleet, stand_in, wait_for):
    fleet.follow(
        [stand_in("a"), stand_in("t", "task", ("a",)), stand_in("b", "stubborn", ("t",))], Restart.ALWAYS
    )
    fleet.request()
    wait_for(fleet, lambda: fleet.is_ready)
    pids = [fleet.children[name].pid for name in ("a", "b")]
    fleet.stop(grace_s=3)
    assert [Identity.of(pid) for pid in pids] == [None, None]
    assert "signal 15" in fleet.children["a"].trouble


@pytest.mark.parametrize("number", [signal.SIGUSR1, signal.SIGCHLD])
def test_children_do_not_inherit_blocked_signals(fleet, stand_in, wait_for, number):
    before = signal.pthread_sigmask(signal.SIG_BLOCK, {number})
    try:
        fleet.follow([stand_in("a")], Restart.NEVER)
        fleet.request()
        wait_for(fleet, lambda: fleet.is_ready)
    finally:
        signal.pthread_sigmask(signal.SIG_SETMASK, before)
    with open(f"/proc/{fleet.children['a'].pid}/status") as status:
        blocked = next(line for line in status if line.startswith("SigBlk"))
    assert int(blocked.split()[1], 16) == 0


HELD = """
import sys
from cloudverge_wire.arguments import ServerSettings, parse
from cloudverge_wire.process import Endpoints, write_ready_file
import os, pathlib, time
ready = pathlib.Path(sys.argv[1])
pathlib.Path(f"{ready}.loaded.{os.getpid()}").touch()
parse(ServerSettings, [])
write_ready_file(ready, Endpoints(""))
time.sleep(600)
"""


@pytest.fixture
def held(fleet, stand_in, wait_for):
    """A server that has loaded, and waits for a child that is not ready. Returns the specs and its identity."""
    late = stand_in("late", needs=("first",), limit_s=90)
    late = replace(late, argv=(sys.executable, "-c", HELD, str(late.ready.path)), loads_early=True)
    specs = [stand_in("first", "silent", limit_s=200), late]
    fleet.follow(specs, Restart.NEVER)
    fleet.request()
    wait_for(fleet, lambda: any(late.ready.path.parent.glob("*.loaded.*")), 90)
    (loaded,) = late.ready.path.parent.glob("*.loaded.*")
    return specs, Identity.of(int(loaded.suffix[1:]))


def test_a_server_loads_early_but_serves_only_after_those_that_it_needs(fleet, held, stand_in, wait_for):
    (_, late), process = held
    time.sleep(0.5)
    assert not late.ready.path.exists()
    fleet.follow([stand_in("first"), late], Restart.NEVER)
    wait_for(fleet, lambda: fleet.is_ready, 90)
    assert fleet.children["late"].identity == process


@pytest.mark.parametrize("reason", ["given up", "stopped", "removed", "changed"])
def test_a_server_that_has_loaded_early_ends_when_it_is_not_wanted(fleet, held, reason):
    (first, late), process = held
    if reason == "given up":
        fleet.give_up()
        fleet.tick(time.monotonic())
    elif reason == "stopped":
        fleet.stop(grace_s=1)
    else:
        others = [replace(late, argv=(*late.argv, "more"))] if reason == "changed" else []
        fleet.follow([first, *others], Restart.NEVER)
    assert not process.is_alive()
    assert not late.ready.path.exists()


def test_the_death_of_a_server_that_has_loaded_early_is_reported(fleet, held, stand_in, wait_for):
    (_, late), process = held
    process.send(signal.SIGKILL)
    fleet.follow([stand_in("first"), late], Restart.NEVER)
    wait_for(fleet, lambda: fleet.troubles, 90)
    assert "late was killed by signal 9" in fleet.troubles[0]
