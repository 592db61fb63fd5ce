"""The cases of the simulation (see ``world``) about pins."""

from tests.fixtures.simulating import simulated
from tests.simulation.world import pincases

output_of_cases, test_case = simulated(pincases.CASES)
