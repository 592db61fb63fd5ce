"""The cases of the simulation (see ``world``) about files that are deleted before their last save is uploaded."""

import pytest

from tests.fixtures.simulating import simulate, simulated
from tests.simulation.world import deletioncases

output_of_cases, test_case = simulated(deletioncases.CASES)


@pytest.mark.slow
@pytest.mark.timeout(600)
def test_random_restores_give_what_was_deleted_or_name_it():
    code, output = simulate("--scenario", "restores", "--seeds", "4")
    assert code == 0, output
