"""The CPU time of the commands that must answer at once, as multiples of a bare Python.

It starts a cluster and a mount in a scratch folder, so it needs FUSE and PostgreSQL. The commands take turns, and each
figure is a median. The time of the mount's own process is not counted.

    ./dev run python bench/commands.py [--rounds 21] [--bin OTHER/.venv/bin]
"""

import argparse
import os
import resource
import statistics
import subprocess
import sys
import tempfile
from pathlib import Path

from cloudverge_mount.process.runningmounts import all_mounts


def cpu_ms(command: list, environment: dict[str, str]) -> float:
    before = resource.getrusage(resource.RUSAGE_CHILDREN)
    subprocess.run(command, env=environment, stdout=subprocess.DEVNULL, check=True)
    after = resource.getrusage(resource.RUSAGE_CHILDREN)
    return 1000 * (after.ru_utime + after.ru_stime - before.ru_utime - before.ru_stime)


def rows(programs: Path, mountpoint: Path) -> dict[str, tuple[list, dict[str, str]]]:
    """The command of each row, and the variables that it needs."""
    cv = programs / "cv"
    line = {"_TYPER_COMPLETE_ARGS": "cv ", "_TYPER_COMPLETE_FISH_ACTION": "get-args"}
    line |= {"COMP_WORDS": "cv\n", "COMP_CWORD": "1"}
    return {
        "python -c pass": ([programs / "python", "-c", "pass"], {}),
        "cv sync PATH": ([cv, "sync", mountpoint], {}),
        "cv status": ([cv, "status"], {}),
        "cv status PATH": ([cv, "status", mountpoint], {}),
        **{
            f"Tab in {shell}": ([cv], line | {"_CV_COMPLETE": f"complete_{shell}"})
            for shell in ("bash", "zsh", "fish")
        },
        "cv status --json": ([cv, "status", "--json"], {}),
        "cv --help": ([cv, "--help"], {}),
    }


def measure(programs: Path, mountpoint: Path, environment: dict[str, str], rounds: int) -> None:
    commands = rows(programs, mountpoint)
    times = [
        [cpu_ms(command, environment | more) for command, more in commands.values()]
        for _ in range(rounds + 1)
    ]
    medians = [
        statistics.median(column) for column in zip(*times[1:], strict=True)
    ]  # the first round compiles
    for name, median in zip(commands, medians, strict=True):
        print(f"{name:18} {median:6.1f} ms {median / medians[0]:5.1f} x")


def main() -> None:
    own = Path(sys.executable).parent
    parser = argparse.ArgumentParser(description=__doc__.partition("\n")[0])
    parser.add_argument("--rounds", type=int, default=21)
    parser.add_argument(
        "--bin", type=Path, action="append", help="measure the cv and the python in this folder"
    )
    options = parser.parse_args()
    if all_mounts():
        sys.exit("cv status would ask your other mounts, too: unmount them first")
    with tempfile.TemporaryDirectory(prefix="cv-commands-") as name:
        scratch = Path(name)
        scratch.chmod(0o755)  # the servers run as other users
        folders = ("XDG_STATE_HOME", "XDG_CACHE_HOME", "XDG_CONFIG_HOME", "CLOUDVERGE_DATA_DIR")
        environment = os.environ | {each: str(scratch / each.lower()) for each in folders}
        environment.pop("PYTHONDONTWRITEBYTECODE", None)
        mountpoint = scratch / "mount"
        try:
            subprocess.run(
                [own / "cvmount", mountpoint], env=environment, stdout=subprocess.DEVNULL, check=True
            )
            for programs in options.bin or [own]:
                print(programs)
                measure(programs.absolute(), mountpoint, environment, options.rounds)
        finally:
            subprocess.run([own / "cvumount", "--force", mountpoint], env=environment, check=False)
            subprocess.run([own / "cv", "down"], env=environment, stdout=subprocess.DEVNULL, check=False)


if __name__ == "__main__":
    main()
