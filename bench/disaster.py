#!/usr/bin/env python3
"""disaster.py [--files N] [--work DIR]: getting many small files back, with a tenth of N files and with N.

A device encrypts and renames all files, every tenth by a new file, and cv undo brings them back. Then rm -r deletes
them, and cv restore brings them back. At last cv purge removes their history. A third of the files lie in one folder,
and the others in folders of 20. After each recovery, all names and sizes are compared, and the bytes of some files.

Needs root. Ends with 1 if ten times the files take more than 15 times the time, or the mount needs 200 MiB.
"""

import argparse
import os
import sys
import time
from collections.abc import Callable
from datetime import datetime
from pathlib import Path
from typing import NamedTuple

import trio
from checks import Checks, run
from fill_space import FILE, FILES_A_FOLDER, FOLDER, Filler, opened
from storage import PROGRAMS, Cluster, cluster

from cloudverge_mount.process.runningmounts import mount_at
from cloudverge_protocol.ids import ROOT_INODE

CV = PROGRAMS / "cv"
OLD_AFTER_S = 62  # younger files are not kept
READ_EVERY = 50
TIMES, MEMORY_MIB = 15, 200


class File(NamedTuple):
    path: str
    parent: int
    ino: int
    contents: memoryview


async def fill(home: Path, count: int) -> list[File]:
    async with opened(home, "") as (meta, session, cluster_id, nursery):
        filler, files = Filler(meta, session), list[File]()
        await filler.write_data(cluster_id, nursery)
        top, data = await filler.create(ROOT_INODE, "work", FOLDER), memoryview(filler.data)
        place, parent = "flat", await filler.create(top, "flat", FOLDER)
        for number in range(count):
            if number >= count // 3 and number % FILES_A_FOLDER == 0:
                place, parent = f"folder-{number}", await filler.create(top, f"folder-{number}", FOLDER)
            ino, extent = await filler.create(parent, f"file-{number}.txt", FILE), filler.last_extent
            contents = data[extent.chunk_offset : extent.chunk_offset + extent.length]
            files.append(File(f"{place}/file-{number}.txt", parent, ino, contents))
        await filler.finish()
    return files


async def encrypt(home: Path, files: list[File]) -> None:
    async with opened(home, "") as (meta, session, cluster_id, nursery):
        filler = Filler(meta, session)
        await filler.write_data(cluster_id, nursery)
        for number, file in enumerate(files):
            await filler.encrypt(file.parent, os.path.basename(file.path), file.ino, in_place=number % 10 > 0)
        await filler.finish()


def compare(top: Path, files: list[File], *, ignored: str = "/") -> None:
    found = {
        f"{folder.name}/{each.name}": each.stat().st_size
        for folder in os.scandir(top)
        for each in os.scandir(folder)
    }
    found = {path: size for path, size in found.items() if not path.endswith(ignored)}
    if found != {file.path: len(file.contents) for file in files}:
        sys.exit(f"the names or sizes differ: {len(found)} files are there, of {len(files)}")
    for file in files[::READ_EVERY] + files[1::READ_EVERY]:
        if (top / file.path).read_bytes() != file.contents:
            sys.exit(f"{file.path} has other bytes")


def measured(made: Cluster, action: Callable[[], object]) -> tuple[float, float]:
    """The seconds that the action takes, and the most memory that the mount has meanwhile, in MiB."""
    process = Path(f"/proc/{mount_at(made.path).pid}")
    (process / "clear_refs").write_text("5")
    began_s = time.monotonic()
    action()
    took_s, lines = time.monotonic() - began_s, (process / "status").read_text().splitlines()
    return took_s, next(int(line.split()[1]) for line in lines if line.startswith("VmHWM")) / 1024


def drill(work: Path, count: int, checks: Checks) -> dict[str, float]:
    """Returns the seconds of each command."""
    with cluster(work) as made:
        run(PROGRAMS / "cvumount", made.path)
        files, top, seconds = trio.run(fill, made.home, count), made.path / "work", dict[str, float]()
        time.sleep(OLD_AFTER_S)
        since = datetime.now().astimezone().isoformat()
        trio.run(encrypt, made.home, files)
        run(PROGRAMS / "cvmount", "--cluster", made.home, "--cache-dir", work / "cache", made.path)

        def step(what: str, *command: object) -> None:
            seconds[what], peak_mib = measured(made, lambda: run(*command))
            checks.note(f"{what}, {count:,} files", seconds[what], "s")
            checks.note("  peak memory of the mount", peak_mib, "MiB", MEMORY_MIB)

        step("cv undo", CV, "undo", made.path, "--since", since, "--yes")
        compare(top, files)
        step("rm -r", "sh", "-c", 'rm -r "$1" && "$2" sync "$3"', "sh", top, CV, made.path)
        step("cv trash", CV, "trash", made.path)
        step("cv restore", CV, "restore", top)
        compare(
            top, files, ignored=".locked"
        )  # a deleted folder also has what the undo deleted in the hour before
        step("cv purge", CV, "purge", top, "--yes")
    return seconds


def main() -> None:
    parser = argparse.ArgumentParser(description=(__doc__ or "").splitlines()[0])
    parser.add_argument("--files", type=int, default=200_000)
    parser.add_argument("--work", type=Path, default=Path("/var/tmp/cloudverge-disaster"))
    options, checks = parser.parse_args(), Checks()
    few, many = (drill(options.work, count, checks) for count in (options.files // 10, options.files))
    for what, took_s in many.items():
        checks.note(f"{what}, ten times the files", took_s / few[what], "times", TIMES)
    sys.exit(checks.failed)


if __name__ == "__main__":
    main()
