"""The life of a space: two mounts and a sync client, with offline work, idle months, odd names, restore and undo.

A failure prints its steps. ``./dev run python -m tests.life SEED`` repeats it.
"""

import os
import secrets
import subprocess
import sys
import time
from pathlib import Path

import pytest

ENDS_WITHIN_S = 1200
SOAK_S = int(os.environ.get("LIFE_SECONDS", 3600))

pytestmark = [
    pytest.mark.faults,
    pytest.mark.skipif(os.geteuid() != 0, reason="network namespaces are for root"),
]


def live(seed, *options):
    command = [sys.executable, "-m", "tests.life", str(seed), *options]
    with subprocess.Popen(command, cwd=Path(__file__).parents[2]) as life:
        try:
            return life.wait(ENDS_WITHIN_S)
        finally:
            life.terminate()


@pytest.mark.timeout(2 * ENDS_WITHIN_S)
def test_nothing_is_lost_in_the_life_of_a_space():
    assert live(1) == 0


@pytest.mark.soak
@pytest.mark.timeout(SOAK_S + 2 * ENDS_WITHIN_S)
def test_nothing_is_lost_in_an_hour_of_new_lives():
    end_s = time.monotonic() + SOAK_S
    while time.monotonic() < end_s:
        seed = secrets.randbelow(10**9)
        assert live(seed, "--rounds", "2") == 0, f"seed {seed}, --rounds 2"
