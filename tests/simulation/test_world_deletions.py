"""The cases of the simulation (see ``world``) about files that are deleted before their last save is uploaded."""

from tests.fixtures.simulating import simulated
from tests.simulation.world import deletioncases

output_of_cases, test_case = simulated(deletioncases.CASES)
