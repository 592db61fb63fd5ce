#!/usr/bin/env python3
"""vault.py [--work DIR]: the speed of a vault beside a plain folder of the same mount, in turns. Needs gocryptfs."""

import argparse
import os
import statistics
import time
from pathlib import Path

from checks import run
from storage import MIB, PROGRAMS, cluster

CV, ROUNDS, LARGE_MIB, FILES = PROGRAMS / "cv", 3, 256, 500
PASSPHRASE = "only for this benchmark\n"


def write_large(folder: Path, source: Path) -> None:
    run("dd", f"if={source}", f"of={folder}/large", "bs=1M")


def read_large(folder: Path, _: Path) -> None:
    run("dd", f"if={folder}/large", "of=/dev/null", "bs=1M")


def write_small(folder: Path, _: Path) -> None:
    for number in range(FILES):
        (folder / f"file-{number}").write_bytes(os.urandom(4096))


def list_small(folder: Path, _: Path) -> None:
    run("ls", "-l", folder)


WORK = {
    f"write {LARGE_MIB} MiB until they are stored": write_large,
    "read them again": read_large,
    f"write {FILES} files of 4 KiB until they are stored": write_small,
    "ls -l of them": list_small,
}


def main() -> None:
    """Entry point."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--work", type=Path, default=Path("/var/tmp/cv-vault"))
    work = parser.parse_args().work.absolute()
    seconds = {what: ([], []) for what in WORK}
    with cluster(work, reuses=True) as made:
        vault, opened, source = made.path / "bench.vault", work / "opened", work / "source"
        secret = {"input": PASSPHRASE}
        run(CV, "vault", "create", vault, "--key-file", work / "key", "--yes", "--password-stdin", **secret)
        run(CV, "vault", "open", vault, opened, "--password-stdin", **secret)
        for number in range(ROUNDS):
            source.write_bytes(os.urandom(LARGE_MIB * MIB))
            for side, top in enumerate((made.path, opened)):
                (folder := top / str(number)).mkdir()
                for what, do in WORK.items():
                    began_s = time.monotonic()
                    do(folder, source)
                    if what.startswith("write"):
                        made.sync()
                    seconds[what][side].append(time.monotonic() - began_s)
    print(f"{'seconds, medians':<52}{'plain':>8}{'vault':>8}{'ratio':>8}")
    for what, sides in seconds.items():
        plain, encrypted = map(statistics.median, sides)
        print(f"{what:<52}{plain:>8.3f}{encrypted:>8.3f}{encrypted / plain:>8.1f}")


if __name__ == "__main__":
    main()
