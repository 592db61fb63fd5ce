"""The round trips of a first fsync and of one after a pause, counted on the virtual clock of the simulation."""

from tests.fixtures.simulating import simulated
from tests.simulation.world import greetingcases

output_of_cases, test_case = simulated(greetingcases.CASES, is_slow=False)
