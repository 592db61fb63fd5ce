"""A short form of ``randomrun``. The first line of a failure's output is the command that repeats it."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

ENDS_WITHIN_S = 900


@pytest.mark.skipif(os.geteuid() != 0, reason="the mounts keep the owners of files")
@pytest.mark.timeout(2 * ENDS_WITHIN_S)
def test_each_listed_entry_restores_to_its_own_contents_after_random_steps():
    command = [sys.executable, "-m", "tests.history.randomrun", "2"]
    with subprocess.Popen(command, cwd=Path(__file__).parents[2]) as run:
        try:
            assert run.wait(ENDS_WITHIN_S) == 0
        finally:
            run.terminate()
