"""The cases of the simulation (see ``world``) about commits that travel together with their bytes."""

from tests.fixtures.simulating import simulated
from tests.simulation.world import fsynccases

output_of_cases, test_case = simulated(fsynccases.CASES)
