"""The cases of the simulation (see ``world``) about order and time."""

from tests.fixtures.simulating import simulated
from tests.simulation.world import cases

output_of_cases, test_case = simulated(cases.CASES)
