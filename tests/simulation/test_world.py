"""The whole product in the simulation (see ``world``). It replaces the clock, so it runs in processes of its own."""

import subprocess
import sys
from pathlib import Path

import pytest

from tests.simulation.world.runs import CASES

pytestmark = [pytest.mark.slow, pytest.mark.timeout(900)]


def simulate(*arguments):
    """Returns the exit code and the output."""
    command = [sys.executable, "-m", "tests.simulation.world", "--seed", "1", *arguments]
    done = subprocess.run(command, cwd=Path(__file__).parents[2], capture_output=True, text=True, check=False)
    return done.returncode, done.stdout + done.stderr


@pytest.fixture(scope="module")
def output_of_cases():
    return simulate("--keep-going", "--scenario", *CASES)[1]


@pytest.mark.timeout(30 * len(CASES))  # the first test runs all cases, and each has a limit of its own
@pytest.mark.parametrize("name", CASES)
def test_case(name, output_of_cases):
    lines = [line for line in output_of_cases.splitlines() if line.startswith(f"{name} ")]
    assert [" passed " in line for line in lines] == [True], output_of_cases


def test_a_minute_of_seeds_passes_and_a_seed_gives_the_same_trace_again():
    code, output = simulate("--minutes", "1")
    assert code == 0, output
    assert simulate("--scenario", "travel")[1] in output.splitlines(keepends=True)


@pytest.mark.parametrize(
    ("fix", "scenario", "violation"),
    [
        ("terms", "crossing_leases", "double lease"),
        ("upload-marks", "slow_upload", "cut short"),
        ("folder-fsync", "slow_upload", "small work waited"),
        ("failover-locks", "failover", "double lock"),
    ],
)
def test_seeds_find_a_fault_whose_fix_is_taken_out(fix, scenario, violation):
    _, output = simulate("--without", fix, "--scenario", scenario, "--seeds", "20")
    assert f"FAILED {violation}" in output
