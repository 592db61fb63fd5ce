"""The cases of the simulation (see ``world``) about idle clusters and devices."""

from tests.fixtures.simulating import simulated
from tests.simulation.world import idlecases, wakecases

output_of_cases, test_case = simulated(idlecases.CASES | wakecases.CASES)
