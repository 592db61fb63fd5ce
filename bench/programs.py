"""Workloads that do what common programs do: copy a large file, load a data set, commit, and trim a disk image."""

import contextlib
import ctypes
import errno
import math
import multiprocessing
import os
import random
import sqlite3
import tempfile
from pathlib import Path

from measure import RAM, MiB, percentile, read_file, sh, write_file
lazy from fsbench import Bench

Metrics = dict[str, float | None]

PAGE = 4096
READS_A_MIB = 2  # so few that a read rarely finds what an earlier one has fetched
READERS, SAMPLE_BYTES, SAMPLES_A_FOLDER = 4, 110_000, 100
PUNCH_AND_KEEP_SIZE = 3


def w_copy(b: Bench, r: int) -> Metrics:
    """``cp`` of a large file with fsync. Then cold reads: of all of it, and of random pages."""
    copy, size = b.dir / f"copy-{r}", b.p["copy"]
    with tempfile.NamedTemporaryFile(dir=RAM.parent) as source:
        source.writelines(os.urandom(MiB) for _ in range(size // MiB))
        source.flush()
        with b.clock() as writing:
            sh(["cp", source.name, copy])
            sh(["sync", copy])
        b.out["cp_fsync"] = size / 1e6 / writing.s
        b.cold()
        with b.clock() as reading:
            read_file(copy)
        sh(["cmp", source.name, copy])
        b.out["cp_read_cold"] = size / 1e6 / reading.s
        pages = random.Random(r).sample(range(size // PAGE), size // MiB * READS_A_MIB)
        b.cold()
        with b.traffic() as wire, b.clock() as seeking:
            found = read_pages(copy, pages)
        if found != read_pages(Path(source.name), pages):
            raise RuntimeError(f"WRONG DATA read back from {copy}")
    copy.unlink()
    return dict(
        read_4k_cold=len(pages) / seeking.s, read_4k_wire=wire.bytes and wire.bytes / 1000 / len(pages)
    )


def read_pages(path: Path, pages: list[int]) -> list[bytes]:
    with path.open("rb", buffering=0) as file:
        return [os.pread(file.fileno(), PAGE, page * PAGE) for page in pages]


def w_shuffled(b: Bench, r: int) -> Metrics:
    """Four processes read many files in random order, as for the training of a model."""
    samples = []
    for number in range(b.p["samples"]):
        path = b.dir / f"shuffled-{r}" / str(number // SAMPLES_A_FOLDER) / str(number)
        if number % SAMPLES_A_FOLDER == 0:
            path.parent.mkdir(parents=True)
        samples.append((path, os.urandom(SAMPLE_BYTES)))
        write_file(*samples[-1], fsync=False)
    random.Random(r).shuffle(samples)
    b.cold()
    context = multiprocessing.get_context("fork")
    readers = [
        context.Process(target=read_samples, args=(samples[first::READERS],), daemon=True)
        for first in range(READERS)
    ]
    with b.clock() as reading:
        for reader in readers:
            reader.start()
        for reader in readers:
            reader.join()
    if any(reader.exitcode for reader in readers):
        raise RuntimeError("a reader failed")
    return dict(shuffled_read_cold=len(samples) / reading.s)


def read_samples(samples: list[tuple[Path, bytes]]) -> None:
    for path, data in samples:
        if path.read_bytes() != data:
            raise RuntimeError(f"WRONG DATA read back from {path}")


def w_sqlite(b: Bench, r: int) -> Metrics:
    """One row for each commit, with the defaults of sqlite: a rollback journal, and all its flushes."""
    with contextlib.closing(sqlite3.connect(b.dir / f"sqlite-{r}", isolation_level=None)) as database:
        database.execute("create table notes (note)")
        with b.traffic() as wire, b.clock() as committing:
            commit = lambda: database.execute("insert into notes values (randomblob(100))")
            times = b.latencies_ms(commit, b.p["commits"], b.p.get("commits_s", math.inf))
    return dict(
        sqlite_commits=len(times) / committing.s,
        sqlite_commit_p50=percentile(times, 50),
        sqlite_packets=wire.packets and wire.packets / len(times),
        sqlite_flushes=committing.flushes and committing.flushes / len(times),
    )


def w_holes(b: Bench, r: int) -> Metrics:
    """Every second page becomes a hole, in two equal runs that end with fsync. No rows for a system without holes."""
    path, count, metrics = b.dir / f"holes-{r}", b.p["holes"], Metrics()
    fallocate = ctypes.CDLL(None, use_errno=True).fallocate64
    fallocate.argtypes = ctypes.c_int, ctypes.c_int, ctypes.c_int64, ctypes.c_int64
    write_file(path, b.data(8 * PAGE * count, r))
    with path.open("r+b", buffering=0) as file:
        for name, first in (("cpu_holes_first", 0), ("cpu_holes_next", count)):
            with b.clock() as punching:
                for number in range(first, first + count):
                    if fallocate(file.fileno(), PUNCH_AND_KEEP_SIZE, 2 * PAGE * number, PAGE):
                        if (code := ctypes.get_errno()) == errno.EOPNOTSUPP:
                            return {}
                        raise OSError(code, os.strerror(code))
                os.fsync(file.fileno())
            metrics[name] = punching.cpu
    path.unlink()
    return metrics
