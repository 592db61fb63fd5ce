"""The cases of the simulation (see ``world``) about chunks and quotas."""

from tests.fixtures.simulating import simulated
from tests.simulation.world import chunkcases

output_of_cases, test_case = simulated(chunkcases.CASES)
