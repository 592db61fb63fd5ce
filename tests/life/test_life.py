"""The life of a space: two mounts and a sync client, with offline work, idle months, odd names, restore and undo.
Its cluster has backups and a bucket, returns to images, is copied, gets wrong dates, and fills its disk.

A failure prints its steps. The first line is the command that repeats it, after ``./dev run``.
"""

import os
import secrets
import subprocess
import sys
import time
from pathlib import Path

import pytest

from cloudverge_host.caps import TINY_CAPS
from tests.life.plan import KINDS

ENDS_WITHIN_S = 1200
LONG_ENDS_WITHIN_S = 3600
SOAK_S = int(os.environ.get("LIFE_SECONDS", 3600))

pytestmark = [
    pytest.mark.faults,
    pytest.mark.skipif(os.geteuid() != 0, reason="network namespaces are for root"),
]


def live(seed, *options, within_s=ENDS_WITHIN_S):
    command = [sys.executable, "-m", "tests.life", str(seed), *options]
    with subprocess.Popen(command, cwd=Path(__file__).parents[2]) as life:
        try:
            return life.wait(within_s)
        finally:
            life.terminate()


@pytest.mark.timeout(2 * ENDS_WITHIN_S)
def test_nothing_is_lost_in_the_life_of_a_space():
    assert live(1, *(f"--without={kind}" for kind in KINDS if kind != "everyday")) == 0


@pytest.mark.timeout(2 * ENDS_WITHIN_S)
def test_nothing_is_lost_with_tiny_caps(monkeypatch):
    monkeypatch.setenv(TINY_CAPS, "1")
    assert live(2, *(f"--without={kind}" for kind in KINDS if kind != "everyday")) == 0


@pytest.mark.timeout(2 * ENDS_WITHIN_S)
def test_no_byte_is_wrong_after_rollbacks_a_copy_wrong_dates_and_a_full_disk():
    steps = "roll_back_and_restore", "roll_back_and_go_on", "run_a_copy", "leap_forward", "fill_the_disk"
    assert live(1, *steps) == 0


@pytest.mark.timeout(2 * ENDS_WITHIN_S)
def test_another_program_that_fills_the_disk_costs_no_history():
    assert live(1, "share_the_disk", "--without=offsite", "--without=bucket") == 0


@pytest.mark.timeout(2 * ENDS_WITHIN_S)
def test_a_pinned_device_keeps_its_newer_files_through_a_restore():
    assert live(1, "restore_behind_a_pinned_device", "--without=bucket", "--without=full-disk") == 0


@pytest.mark.timeout(2 * ENDS_WITHIN_S)
def test_similar_saves_are_right_after_rollbacks_a_bucket_and_idle_months():
    steps = "roll_back_and_restore", "roll_back_and_go_on", "move_to_the_bucket", "idle"
    assert live(1, "save_a_similar_file", *steps, "--without=full-disk") == 0


@pytest.mark.soak
@pytest.mark.timeout(SOAK_S + 2 * LONG_ENDS_WITHIN_S)
def test_nothing_is_lost_in_an_hour_of_new_lives():
    end_s = time.monotonic() + SOAK_S
    while time.monotonic() < end_s:
        seed = secrets.randbelow(10**9)
        assert live(seed, "--rounds", "2", within_s=LONG_ENDS_WITHIN_S) == 0, f"seed {seed}, --rounds 2"
