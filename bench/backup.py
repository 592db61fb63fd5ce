#!/usr/bin/env python3
"""backup.py [--work DIR] [--files N]: a backup of a large space while a mount works, and its restore.

Ends with 1 if a limit is missed.
"""

import argparse
import statistics
import subprocess
import sys
import threading
import time
from pathlib import Path

from checks import Checks, run
from storage import PROGRAMS, cluster

FILE = b"x" * 20_000


def saves_per_s(folder: Path, seconds: float, until: threading.Event | None = None) -> float:
    """How many files a program creates, writes and closes in a second. ``until``: measure at least until then."""
    folder.mkdir()
    began_s, count = time.monotonic(), 0
    while time.monotonic() < began_s + seconds or (until is not None and not until.is_set()):
        (folder / str(count)).write_bytes(FILE)
        count += 1
    return count / (time.monotonic() - began_s)


def main() -> None:
    """Entry point."""
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--work", type=Path, default=Path("/var/tmp/cv-backup"), help="for all files")
    parser.add_argument("--files", type=int, default=1_000_000)
    options = parser.parse_args()
    checks, fill = Checks(), Path(__file__).with_name("fill_space.py")
    with cluster(options.work) as made:
        run(sys.executable, fill, "--cluster", made.home, "--user", "crowd", "--files", options.files)
        alone = [saves_per_s(made.path / f"alone-{number}", 5) for number in range(3)]
        is_done, took_s, saved = threading.Event(), 0.0, ""

        def back_up() -> None:
            nonlocal took_s, saved
            began_s = time.monotonic()
            saved = run(PROGRAMS / "cv", "backup", "--dir", made.home).split()[-1]
            took_s = time.monotonic() - began_s
            is_done.set()

        thread = threading.Thread(target=back_up)
        thread.start()
        beside = saves_per_s(made.path / "beside", 1, is_done)
        thread.join()
        checks.note("backup", took_s, "s", 60)
        size_mib = sum(path.stat().st_size for path in Path(saved).rglob("*")) / 2**20
        checks.note("its size", size_mib, "MiB")
        checks.note("a mount is slower meanwhile", 100 * (1 - beside / statistics.median(alone)), "%", 20)
        began_s = time.monotonic()
        run(PROGRAMS / "cv", "restore-backup", saved, "--dir", made.home, "--yes")
        checks.note("restore", time.monotonic() - began_s, "s", 300)
        began_s = time.monotonic()
        done = subprocess.run([PROGRAMS / "cv", "fsck", "--dir", made.home], capture_output=True, text=True)
        checks.note("cv fsck", time.monotonic() - began_s, "s")
        print(done.stdout, done.stderr)
        checks.failed |= bool(done.returncode)
    sys.exit(checks.failed)


if __name__ == "__main__":
    main()
