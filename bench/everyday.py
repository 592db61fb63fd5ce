"""Workloads for a network. They do each step once, because other systems need many round trips for each file."""

import os
import shutil
import tempfile
from pathlib import Path

from measure import RAM, MiB, sh, write_file
from programs import Metrics
lazy from fsbench import Bench

# Git compares only sizes and times of modification. So an index from another folder is valid, and a system whose
# inode numbers change at a remount does not have to read all files again.
GIT_SETTINGS = ("core.checkStat=minimal", "core.trustctime=false", "user.name=b", "user.email=b@example.org")


def git(folder: Path, *words: str) -> str:
    settings = [word for setting in GIT_SETTINGS for word in ("-c", setting)]
    # With GIT_DIR, git accepts a tree that tar has given to another owner.
    own = dict(GIT_CONFIG_GLOBAL=os.devnull, GIT_CONFIG_SYSTEM=os.devnull, GIT_DIR=".git")
    return sh(["git", *settings, "-C", folder, *words], env=os.environ | own)


def add_repository(tar: Path, target: Path) -> None:
    """Commit the same tree in memory, and copy the few files of the packed repository."""
    with tempfile.TemporaryDirectory(dir=RAM.parent) as name:
        sh(["tar", "xf", tar, "-C", name])
        for words in ("init --template=", "add -A", "commit -m x", "repack -adn"):
            git(Path(name), *words.split())
        shutil.rmtree(f"{name}/.git/logs")
        sh(["cp", "-r", f"{name}/.git", target])


def w_project(b: Bench, r: int) -> Metrics:
    """Unpack a source tree. Then ``git status`` and a read of all files, each on a new mount."""
    folder, unpacking, durable = b.untar(f"project-{r}")
    b.out.update(project_untar=unpacking.s, project_untar_durable=durable.s)
    if b.a.barrier_cmd:  # with a small tree, starting this command is much of the durable row
        b.out["project_barrier_alone"] = b.timed(b.a.barrier_cmd).s
    add_repository(b.tar, folder)
    b.cold()
    for metric in ("project_status_cold", "project_status_warm"):
        with b.clock() as looking:
            if git(folder, "status", "--porcelain"):
                raise RuntimeError("git status is not clean")
        b.out[metric] = looking.s
    b.cold()
    with tempfile.TemporaryDirectory(dir=RAM.parent) as copy:
        reading = b.timed(f"tar cf - --exclude .git -C {folder} . | tar xf - -C {copy}")
        sh(["diff", "-r", b.tree, copy])
    return dict(project_read_cold=reading.s)


def w_stream(b: Bench, r: int) -> Metrics:
    """Write a large file with fsync, and read it on a new mount."""
    path, size = b.dir / f"stream-{r}", b.p["seq"]
    data = bytes(b.data(size, r))
    with b.clock() as writing:
        write_file(path, memoryview(data))
    b.out["stream_up"] = size / 1e6 / writing.s
    b.cold()
    found, at = bytearray(b"?") * size, 0  # filled, so that no page is allocated while the clock runs
    with b.clock() as reading, path.open("rb", buffering=0) as file:
        while count := file.readinto(memoryview(found)[at : at + MiB]):
            at += count
    if found != data:
        raise RuntimeError(f"WRONG DATA read back from {path}")
    return dict(stream_down=size / 1e6 / reading.s)
