"""What the scripts with limits share: running a command, watching the memory of a process, printing a figure."""

import json
import subprocess
import sys
import threading
from pathlib import Path

PROGRAMS = Path(sys.executable).parent


class Memory:
    """The highest resident size of a process, looked at all the time."""

    def __init__(self, pid: int) -> None:
        self.peak_mib = 0.0
        self._file = Path(f"/proc/{pid}/status")
        self._over = threading.Event()
        self._thread = threading.Thread(target=self._look, daemon=True)

    def __enter__(self) -> Memory:
        self._thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._over.set()
        self._thread.join()

    def now_mib(self) -> float:
        """VmHWM is not used: it would count what was before."""
        line = next(line for line in self._file.read_text().splitlines() if line.startswith("VmRSS"))
        return int(line.split()[1]) / 1024

    def _look(self) -> None:
        while not self._over.wait(0.05):
            self.peak_mib = max(self.peak_mib, self.now_mib())


class Checks:
    """Figures, and whether they are as they must be."""

    def __init__(self) -> None:
        self.failed = False

    def note(self, what: str, value: float, unit: str, limit: float = 0.0) -> None:
        """Print a figure; ``limit`` 0: just a figure."""
        bad = bool(limit) and value > limit
        self.failed |= bad
        verdict = f"  limit {limit:g} {'EXCEEDED' if bad else 'kept'}" if limit else ""
        print(f"{what:<48}{value:>12,.2f} {unit}{verdict}", flush=True)


def run(*command: object, **options: object) -> str:
    """A command's stdout; raises when it fails."""
    return subprocess.run(
        list(map(str, command)), check=True, capture_output=True, text=True, **options
    ).stdout


def pid_of(path: Path) -> int:
    """The process that serves a mount."""
    mounts = json.loads(run(PROGRAMS / "cv", "status", "--json"))["mounts"]
    return next(each["pid"] for each in mounts if each["mountpoint"] == str(path))
