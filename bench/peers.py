#!/usr/bin/env python3
"""Start, remount and stop the peers on this machine, and run fsbench.py on them.

  peers.py list
  peers.py bench [NAME ..] [--rounds N] [--scale small|medium|full] [--only GROUPS] [--out DIR]
                 [--settle SECONDS] [--measure SECONDS]
  peers.py start|remount|mount_second|umount_second|stop NAME
  peers.py crowd NAME [--scale ..]
  peers.py report DIR
  peers.py chart DIR OUT.svg

``bench`` takes the systems in turn, one after another, in each of N rounds, and every second round backwards (so a
machine that slows down slows all). It prints medians and ranges over the rounds, and writes DIR/chart.svg.
The groups idle and idle_device wait for minutes, so they run only if --only names them, and only for CloudVerge and
its release. They add to the results that DIR has.

All server storage, and the clients' own disk caches, lie on tmpfs in /dev/shm/peer-NAME; the clients mount at
/tmp/mnt-NAME. Everything started is put in one cgroup per peer: it gives the CPU time of all servers and clients,
and "stop" ends exactly the processes in it. MooseFS refuses 127.0.0.1 as the address of a storage server, so it
runs in a network namespace whose only interface is loopback (with 10.77.0.1); so do SeaweedFS and juicefs-s3.
Needs root, Debian 12, cgroup v1 cpuacct or v2; installs with apt, pip and micromamba what is not there.
"""

import argparse
import json
import os
import platform
import shlex
import subprocess
import sys
import time
from itertools import product
from pathlib import Path

from chart import chart
from crowd import crowd
from idle import IDLE_GROUPS, Plan
from ours import RELEASE
from peer import HERE, warm_memory
from report import competing_medians, fmt, notes, table
from systems import PEERS, Local
from workloads import GROUP_METRICS, SCALES

RELEASED = f"cloudverge-{RELEASE}"
DEFAULT = [
    "cloudverge",
    RELEASED,
    "cloudverge-tls",
    "cloudverge-user",
    "moosefs-g2",
    "juicefs-pg",
    "juicefs-s3",
    "seaweedfs",
    "floor-noop",
]
PEER_COMMANDS = ["start", "remount", "mount_second", "umount_second", "stop"]


def own_command(*words):
    return shlex.join([sys.executable, str(HERE / "peers.py"), *words])


def fsbench_command(peer, a, result):
    m = peer.mounts
    cmd = [
        sys.executable,
        HERE / "fsbench.py",
        m[0],
        "--label",
        peer.name,
        "--scale",
        a.scale,
        "--note",
        peer.note(),
    ]
    cmd += ["--lock", a.lock, "--keep", "--repeats", "1", "--json", result]
    if not isinstance(peer, Local):
        cmd += ["--remount-cmd", own_command("remount", peer.name), "--cgroup", peer.cgroup]
        cmd += ["--second-mount-cmd", own_command("mount_second", peer.name)]
        cmd += ["--second-umount-cmd", own_command("umount_second", peer.name)]
    if peer.has_crowd:
        cmd += ["--crowd-cmd", own_command("crowd", peer.name, "--scale", a.scale)]
    if peer.user:
        cmd += ["--user", peer.user]
    if len(m) > 1:
        cmd += ["--second", m[1]]
    if peer.barrier:
        cmd += ["--barrier-cmd", peer.barrier]
    if a.only:
        cmd += ["--only", a.only]
    return [str(c) for c in cmd]


def run_round(names, a, number):
    warm_memory()
    for name in names if number % 2 else reversed(names):
        peer, began = PEERS[name], time.monotonic()
        print(f"--- round {number}: {name}", flush=True)
        try:
            peer.start()
            subprocess.run(fsbench_command(peer, a, a.out / f"{name}.r{number}.json"))
        except (SystemExit, OSError, subprocess.SubprocessError) as error:
            print(f"== {name}: SKIPPED: {error}", flush=True)
        finally:
            peer.stop()
        print(f"  [{name}, with start and stop: {time.monotonic() - began:.0f} s]", flush=True)


def run_idle(name: str, group: str, a: argparse.Namespace, number: int) -> None:
    print(f"--- round {number}: {name}, {group}", flush=True)
    plan = Plan(a.settle, a.measure, SCALES[a.scale]["stored"], SCALES[a.scale]["spaces"])
    metrics, failure = {}, None
    try:
        PEERS[name].install()
        metrics = IDLE_GROUPS[group](PEERS[name], plan)
    except (SystemExit, OSError, RuntimeError, subprocess.SubprocessError) as error:
        failure = f"{type(error).__name__}: {error}"
        print(f"  FAILED: {failure}", flush=True)
    for metric, value in metrics.items():
        print(f"  {metric:22s} {fmt(value):>9s} {GROUP_METRICS[group][metric][0]}", flush=True)
    result = dict(
        note=f"on the real disk, with --settle {a.settle:g} --measure {a.measure:g}",
        scale=a.scale,
        when=time.strftime("%Y-%m-%d %H:%M"),
        kernel=platform.release(),
        cpus=os.cpu_count(),
        results={metric: dict(all=[value]) for metric, value in metrics.items()},
        groups={group: dict(error=failure)},
    )
    (a.out / f"{name}.r{number}.{group}.json").write_text(json.dumps(result, indent=1) + "\n")


def bench(names, a):
    groups = (a.only or "").split(",")
    a.out.mkdir(parents=True, exist_ok=True)
    for number in range(1, a.rounds + 1):
        if any(group not in IDLE_GROUPS for group in groups):
            run_round(names, a, number)
        for group, name in product(groups, names):
            if group in IDLE_GROUPS and name in ("cloudverge", RELEASED):
                run_idle(name, group, a, number)
    report(a.out)
    write_chart(a.out, a.out / "chart.svg")


def report(folder):
    print("\n" + table(folder, "cloudverge", (RELEASED, "moosefs-g2", "floor-noop")) + "\n\n" + notes(folder))


def write_chart(folder, target):
    if medians := competing_medians(folder):
        target.write_text(chart(medians))
    else:
        print(f"no chart: {folder} has no results of CloudVerge or a competitor", file=sys.stderr)


def main():
    ap = argparse.ArgumentParser(
        prog="./dev bench", description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    ap.add_argument("command", choices=["list", "bench", *PEER_COMMANDS, "crowd", "report", "chart"])
    ap.add_argument("names", nargs="*")
    ap.add_argument("--rounds", type=int, default=3)
    ap.add_argument("--scale", choices=SCALES, default="full")
    ap.add_argument("--only")
    ap.add_argument(
        "--settle",
        type=float,
        default=360,
        help="seconds before an idle group measures: background jobs slow down gradually",
    )
    ap.add_argument("--measure", type=float, default=80, help="seconds for which an idle group measures")
    ap.add_argument(
        "--lock", default="/tmp/bench.lock", help="measured runs take turns on this flock; empty: no lock"
    )
    ap.add_argument("--out", type=Path, default=HERE / "results" / time.strftime("%Y-%m-%d"))
    a = ap.parse_args()
    if a.settle < 0 or a.measure <= 0:
        ap.error("--settle must be 0 or more, and --measure more than 0")
    expected = dict(report=["DIR"], chart=["DIR", "OUT.svg"], crowd=["NAME"]).get(a.command)
    if expected and len(a.names) != len(expected):
        ap.error(f"{a.command} takes {' '.join(expected)}")
    if a.command not in ("report", "chart") and (unknown := [n for n in a.names if n not in PEERS]):
        ap.error(f"unknown system {unknown[0]}: ./dev bench list names all")
    if unknown := [g for g in (a.only or "").split(",") if g and g not in GROUP_METRICS]:
        ap.error(f"unknown group {unknown[0]}: choose from {','.join(GROUP_METRICS)}")
    if a.command == "list":
        print(*PEERS, sep="\n")
        print("\nGroups for --only, and their rows:")
        print(*(f"  {group}: {' '.join(rows)}" for group, rows in GROUP_METRICS.items()), sep="\n")
    elif a.command == "report":
        report(Path(a.names[0].rstrip("/")))
    elif a.command == "chart":
        write_chart(*map(Path, a.names))
    elif a.command == "crowd":
        print(json.dumps(crowd(PEERS[a.names[0]], SCALES[a.scale]["crowd"])))
    elif a.command == "bench":
        bench(a.names or DEFAULT, a)
    else:
        for n in a.names:
            getattr(PEERS[n], a.command)()


if __name__ == "__main__":
    main()
