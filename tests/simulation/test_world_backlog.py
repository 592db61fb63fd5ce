"""The cases of the simulation (see ``world``) about a long backlog of uploads."""

from tests.fixtures.simulating import simulated
from tests.simulation.world import backlogcases

output_of_cases, test_case = simulated(backlogcases.CASES)
