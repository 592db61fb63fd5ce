"""The cases of the simulation (see ``world``), which runs the whole product."""

import pytest

from tests.fixtures.simulating import simulate
from tests.simulation.world.runs import CASES

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def output_of_cases():
    return simulate("--keep-going", "--scenario", *CASES)[1]


@pytest.mark.timeout(30 * len(CASES))  # the first test runs all cases, and each has a limit of its own
@pytest.mark.parametrize("name", CASES)
def test_case(name, output_of_cases):
    lines = [line for line in output_of_cases.splitlines() if line.startswith(f"{name} ")]
    assert [" passed " in line for line in lines] == [True], output_of_cases
