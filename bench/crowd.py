"""Many devices on one CloudVerge cluster: each mounts a team space of its own and saves small files.

A save is create, write 4 KiB, fsync, close. The mounts run on the machine of the servers, so with few cores they
limit the saves a second. The metaserver's CPU time for each save tells more about what one cluster can serve.
"""

import multiprocessing
import os
import subprocess
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from measure import write_file
from peer import is_mounted

SECONDS = 8
AT_ONCE = 3  # mounts that start at the same time
SETTLE_S = 1  # for the last mounts to finish starting, and for the savers to be forked
# One process for all spaces, because starting cv takes much longer than creating one.
CREATE_SPACES = """
import sys
from cloudverge_cli.main import installed_verbs, run
cluster, *names = sys.argv[1:]
for name in names:
    if code := run(["space", "create", name, "--cluster", cluster], installed_verbs()):
        sys.exit(code)
"""


def save_files(m, start):
    """The number of saves that were finished within the time."""
    time.sleep(max(0, start - time.monotonic()))
    saves = 0
    while True:
        write_file(m / f"{start}-{saves}", os.urandom(4096))  # random: nothing to deduplicate
        if time.monotonic() > start + SECONDS:
            return saves
        saves += 1


def metaserver_cpu_ms(pids):
    fields = [Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split() for pid in pids]
    return sum(int(f[11]) + int(f[12]) for f in fields) * 1000 / os.sysconf("SC_CLK_TCK")


def measure(mounts, metaservers):
    """(saves, CPU ms of the metaserver)"""
    with multiprocessing.get_context("fork").Pool(len(mounts)) as pool:
        # The first save of a mount also gets its chunk and connects to the storage servers.
        pool.starmap(write_file, [(m / "first", b"x") for m in mounts], chunksize=1)
        start = time.monotonic() + SETTLE_S
        counts = pool.starmap_async(save_files, [(m, start) for m in mounts], chunksize=1)
        time.sleep(SETTLE_S)
        before = metaserver_cpu_ms(metaservers)
        time.sleep(max(0, start + SECONDS - time.monotonic()))
        used = metaserver_cpu_ms(metaservers) - before
        pool.close()  # terminating the pool can hang, because a saver can miss its signal
        pool.join()
        return sum(counts.get()), used


def crowd(peer, sizes):
    """The metrics for each number of mounts in ``sizes``, which ascend. The peer must be running."""
    metaservers, metrics = peer.metaserver_pids(), {}
    mounts = [peer.root / f"crowd{os.getpid()}-{i}" for i in range(sizes[-1])]
    peer.call(*peer.interpreter(), "-c", CREATE_SPACES, peer.cluster, *(m.name for m in mounts))
    try:
        for made, size in zip((0, *sizes), sizes, strict=False):
            with ThreadPoolExecutor(AT_ONCE) as pool:
                list(pool.map(lambda m: peer.mount(m, "--space", m.name), mounts[made:size]))
            saves, cpu_ms = measure(mounts[:size], metaservers)
            metrics[f"saves_{size}_mounts"] = saves / SECONDS
    finally:
        # All is saved, and cvumount would start one more Python for each mount.
        if mounted := list(filter(is_mounted, mounts)):
            subprocess.run(["umount", "-l", *mounted])
    return metrics | {f"cpu_meta_{sizes[-1]}_mounts": cpu_ms / saves}
