#!/usr/bin/env python3
"""What everyday work costs in a space with very many files, and how that grows with ten times as many.

    million.py --files 100000 --results small.jsonl
    million.py --files 1000000 --results large.jsonl
    million.py --compare small.jsonl large.jsonl

A run uses a cluster of its own. It appends a line to the results for each row, and goes on after a step that fails.
With --work, the stopped cluster stays in that folder, and a later run can continue there with other --steps.

--compare prints a table in Markdown. It ends with 1 if a limit of largespace/table.py is not kept.
"""

import argparse
import shutil
import sys
import tempfile
import traceback
from pathlib import Path

from largespace import table
from largespace.changes import FILES_STEP
from largespace.cluster import Cluster
from largespace.meter import Meter
from largespace.steps import ORDER, Steps


def measure(options: argparse.Namespace, work: Path) -> list[str]:
    """Run the steps. Returns those that have failed."""
    cluster, failed = Cluster(work), []
    steps = Steps(cluster, Meter(cluster, options.results, options.files), options.files, options.chunks)
    try:
        cluster.start()
        for name in options.steps:
            try:
                getattr(steps, name)()
            except Exception:
                traceback.print_exc()
                failed.append(f"the step {name} has failed")
    finally:
        cluster.stop()
    return failed


def compare(paths: list[Path]) -> list[str]:
    """Print the table. Returns the limits that are not kept."""
    small, large = (table.parse(path.read_text().splitlines()) for path in paths)
    print(table.markdown(small, large))
    return table.violations(small, large)


def main() -> None:
    """Entry point."""
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    form = parser.add_mutually_exclusive_group(required=True)
    form.add_argument("--files", type=int, help=f"a multiple of {FILES_STEP}")
    form.add_argument("--compare", type=Path, nargs=2, metavar=("SMALL", "LARGE"))
    parser.add_argument("--chunks", type=int, default=5000, help="of 40 MiB each, as sparse files")
    parser.add_argument("--results", type=Path, help="default: million-FILES.jsonl in the temporary folder")
    parser.add_argument(
        "--steps", nargs="+", choices=ORDER, default=ORDER, metavar="STEP", help=" ".join(ORDER)
    )
    parser.add_argument("--work", type=Path, help="default: a temporary folder, which is deleted")
    options = parser.parse_args()
    if options.compare:
        sys.exit("\n".join(compare(options.compare)) or 0)
    if options.files <= 0 or options.files % FILES_STEP:
        parser.error(f"--files must be a multiple of {FILES_STEP}")
    options.results = options.results or Path(tempfile.gettempdir(), f"million-{options.files}.jsonl")
    work = options.work or Path(tempfile.mkdtemp(prefix="million-"))
    if not options.work:
        work.chmod(0o755)  # PostgreSQL does not run as root
    failed = measure(options, work.absolute())
    if not options.work:
        shutil.rmtree(work)
    sys.exit("\n".join(failed) or 0)


if __name__ == "__main__":
    main()
