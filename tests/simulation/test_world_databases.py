"""The cases of the simulation (see ``world``) about databases in the trash."""

from tests.fixtures.simulating import simulated
from tests.simulation.world import databasecases

output_of_cases, test_case = simulated(databasecases.CASES)
