"""The cases of the simulation (see ``world``) about files that another device has changed under its lease."""

from tests.fixtures.simulating import simulated
from tests.simulation.world import claimcases

output_of_cases, test_case = simulated(claimcases.CASES)
