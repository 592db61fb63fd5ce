"""The random scenarios of the simulation (see ``world``)."""

import pytest

from tests.fixtures.simulating import simulate

pytestmark = [pytest.mark.slow, pytest.mark.timeout(900)]


def test_a_minute_of_seeds_passes_and_a_seed_gives_the_same_trace_again():
    code, output = simulate("--minutes", "1")
    assert code == 0, output
    assert simulate("--scenario", "travel")[1] in output.splitlines(keepends=True)


@pytest.mark.parametrize(
    ("fix", "scenario", "violation"),
    [
        ("terms", "crossing_leases", "double lease"),
        ("upload-marks", "slow_upload", "cut short"),
        ("folder-fsync", "slow_upload", "small work waited"),
        ("failover-locks", "failover", "double lock"),
    ],
)
def test_seeds_find_a_fault_whose_fix_is_taken_out(fix, scenario, violation):
    _, output = simulate("--without", fix, "--scenario", scenario, "--seeds", "20")
    assert f"FAILED {violation}" in output
