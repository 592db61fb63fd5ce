"""How long the slow tests of each file take. Only the ratios matter: they balance the shares of ``landing``.

``./dev test --all --record-durations`` writes the table. A run of some files changes only their rows.
"""

import collections
from pathlib import Path

TABLE = Path(__file__).with_name("durations.txt")
HEADER = "# Seconds for the slow tests of each file. Written by ./dev test --all --record-durations.\n"
DEFAULT_S = 60  # for a file that is not in the table


def read(table=TABLE):
    rows = (line.split() for line in table.read_text().splitlines() if not line.startswith("#"))
    return {file: int(seconds) for seconds, file in rows}


class Recorder:
    """A plugin of pytest. A file keeps its old row if one of its slow tests did not pass, because that ends early."""

    def __init__(self, root, table=TABLE):
        self._root, self._table = root, table
        self._seconds, self._incomplete = collections.Counter(), set()

    def pytest_runtest_logreport(self, report):
        if ("tier", "slow") in report.user_properties:
            file = report.nodeid.partition("::")[0]
            self._seconds[file] += report.duration
            if not report.passed and not hasattr(report, "wasxfail"):
                self._incomplete.add(file)

    def pytest_sessionfinish(self, exitstatus):
        if exitstatus > 1:  # the run was interrupted, so some files are incomplete
            return
        measured = {file: max(1, round(seconds)) for file, seconds in self._seconds.items()}
        old = read(self._table)
        rows = old | {
            file: s for file, s in measured.items() if file not in self._incomplete or file not in old
        }
        lines = [f"{rows[file]:5} {file}\n" for file in sorted(rows) if (self._root / file).exists()]
        self._table.write_text(HEADER + "".join(lines))
