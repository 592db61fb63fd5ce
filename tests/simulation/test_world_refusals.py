"""The cases of the simulation (see ``world``) about restores on a device whose uploads are refused."""

from tests.fixtures.simulating import simulated
from tests.simulation.world import refusalcases

output_of_cases, test_case = simulated(refusalcases.CASES)
