"""The cases of the simulation (see ``world``) about a device that returns after its hold was ended."""

from tests.fixtures.simulating import simulated
from tests.simulation.world import holdcases

output_of_cases, test_case = simulated(holdcases.CASES)
