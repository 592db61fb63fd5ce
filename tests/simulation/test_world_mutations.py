"""The texts that ``world/mutations`` replaces still stand in the source. The seeds that need them are slow tests."""

import pytest

from tests.simulation.world.mutations import CLIENT, FIXES


@pytest.mark.parametrize("fix", FIXES)
def test_each_fix_that_can_be_taken_out_is_in_the_source_once(fix):
    name, text, _ = FIXES[fix]
    assert (CLIENT / name).read_text().count(text) == 1
