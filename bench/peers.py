#!/usr/bin/env python3
"""Start, remount and stop the peers on this machine, and run fsbench.py on them.

  peers.py list
  peers.py bench [NAME ..] [--rounds N] [--scale tiny|small|medium|full] [--only GROUPS] [--out DIR]
                 [--first-round N] [--repeats N] [--disk DIR] [--settle SECONDS] [--measure SECONDS]
  peers.py network [NAME ..] [--round-trip-ms 1,20] [--mbit N] [--socket-limit BYTES] [the options of bench]
  peers.py compare [COMMIT] [--out DIR]
  peers.py start|remount|mount_second|umount_second|stop NAME
  peers.py crowd NAME [--scale ..]
  peers.py report DIR
  peers.py chart DIR OUT.svg

``bench`` takes the systems in turn, one after another, in each of N rounds, and every second round backwards (so a
machine that slows down slows all). It prints medians and ranges over the rounds, and writes DIR/chart.svg.
The groups idle and idle_device wait for minutes, so they run only if --only names them, and only for CloudVerge and
its other commits. They add to the results that DIR has. Each group is saved at once: --first-round continues a run.

``network`` does the same with servers and clients at the two ends of a ``packetline``. CloudVerge then uses TLS.
Each round trip has a folder in DIR, and a table in which limit-tcp is one plain TCP connection.

``compare`` runs this checkout and COMMIT, by default the last release, in turns for at most ten minutes: streams, small
files and fsync on loopback, and a stream at 20 ms. It names the rows that are more than a fifth worse, and then exits
with 1. The other commands know a commit as the system cloudverge-ID, such as cloudverge-311cf2d2.

All server storage, and the clients' own disk caches, lie on tmpfs in /dev/shm/peer-NAME, or below --disk; the clients mount at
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
import signal
import subprocess
import sys
import time
from collections.abc import Iterator
from itertools import product
from pathlib import Path

from chart import chart, network_chart
from crowd import crowd
from idle import IDLE_GROUPS, Plan
from measure import TREE, download_source, save_json
from network import Network, open_network
from ours import LAST_RELEASE, commit_in, is_usual
from peer import HERE, Conditions, warm_memory
from regressions import regressions
from report import collect, competing_medians, fmt, notes, table
from systems import PEERS, Local, kind_of, system
from workloads import GROUP_METRICS, SCALES

DEFAULT = [
    "cloudverge",
    f"cloudverge-{LAST_RELEASE}",
    "cloudverge-local",
    "cloudverge-tls",
    "cloudverge-user",
    "moosefs-g2",
    "juicefs-pg",
    "juicefs-s3",
    "seaweedfs",
    "floor-noop",
]
NETWORK_DEFAULT = ["cloudverge", "moosefs-g2", "juicefs-s3", "sshfs"]
NETWORK_GROUPS = "project,stream,fsync,sqlite"
COMPARE_GROUPS, COMPARE_ROUND_TRIP_MS = "seq,fsync,tree", 20
COMPARE_ROUNDS, COMPARE_S = 7, 540
PEER_COMMANDS = ["start", "remount", "mount_second", "umount_second", "stop"]


def own_command(command, peer, *words):
    conditions = ("--conditions", json.dumps(peer.conditions))
    return shlex.join([sys.executable, str(HERE / "peers.py"), command, peer.name, *conditions, *words])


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
    cmd += ["--lock", a.lock, "--keep", "--repeats", a.repeats, "--json", result]
    if not isinstance(peer, Local):
        cmd += ["--remount-cmd", own_command("remount", peer), "--cgroup", peer.cgroup]
        cmd += ["--second-mount-cmd", own_command("mount_second", peer)]
        cmd += ["--second-umount-cmd", own_command("umount_second", peer)]
    if peer.has_crowd:
        cmd += ["--crowd-cmd", own_command("crowd", peer, "--scale", a.scale)]
    if peer.user:
        cmd += ["--user", peer.user]
    if len(m) > 1:
        cmd += ["--second", m[1]]
    if peer.barrier:
        cmd += ["--barrier-cmd", peer.barrier]
    if peer.conditions.disk:
        cmd += ["--disk", peer.conditions.disk]
    if peer.conditions.at_client:
        cmd = [*peer.at_client, *cmd, "--network"]
    if a.only:
        cmd += ["--only", a.only]
    return [str(c) for c in cmd]


def run_round(names, a, number, network):
    download_source(*TREE.split("-"))  # fsbench.py cannot: on a network, its namespace does not reach PyPI
    warm_memory()
    conditions = Conditions(a.disk)
    if network:
        conditions = Conditions(a.disk, network.ends.server, network.ends.laptop)
        for folder in network.each_round_trip(a.out):
            metrics = network.plain_tcp(SCALES[a.scale]["seq"])
            save_group(folder / f"limit-tcp.r{number}.json", "stream", metrics, network.note(), a.scale)
    for name in names if number % 2 else reversed(names):
        peer, began = system(name, conditions), time.monotonic()
        print(f"--- round {number}: {name}", flush=True)
        try:
            peer.start()
            for folder in network.each_round_trip(a.out) if network else [a.out]:
                if network:
                    peer.remount()  # connections remember the earlier round trip
                subprocess.run(fsbench_command(peer, a, folder / f"{name}.r{number}.json"))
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
        peer = system(name, Conditions(a.disk))
        peer.install()
        metrics = IDLE_GROUPS[group](peer, plan)
    except (SystemExit, OSError, RuntimeError, subprocess.SubprocessError) as error:
        failure = f"{type(error).__name__}: {error}"
        print(f"  FAILED: {failure}", flush=True)
    note = f"on the real disk, with --settle {a.settle:g} --measure {a.measure:g}"
    save_group(a.out / f"{name}.r{number}.{group}.json", group, metrics, note, a.scale, failure)


def save_group(
    path: Path, group: str, metrics: dict[str, float], note: str, scale: str, failure: str | None = None
) -> None:
    """Print and save results that are not from fsbench.py, in its format."""
    for metric, value in metrics.items():
        print(f"  {metric:22s} {fmt(value):>9s} {GROUP_METRICS[group][metric][0]}", flush=True)
    result = dict(
        note=note,
        scale=scale,
        when=time.strftime("%Y-%m-%d %H:%M"),
        kernel=platform.release(),
        cpus=os.cpu_count(),
        results={metric: dict(all=[value]) for metric, value in metrics.items()},
        groups={group: dict(error=failure)},
    )
    save_json(path, result)


def bench(names, a, network: Network | None = None):
    groups = (a.only or "").split(",")
    a.out.mkdir(parents=True, exist_ok=True)
    for number in range(a.first_round, a.rounds + 1):
        if any(group not in IDLE_GROUPS for group in groups):
            run_round(names, a, number, network)
        for group, name in product(groups, names):
            if group in IDLE_GROUPS and is_usual(name):
                run_idle(name, group, a, number)
    report(a.out)
    if not a.disk:  # the chart says that the stores are in memory
        write_chart(a.out, a.out / "chart.svg")


def compare(a: argparse.Namespace) -> int:
    """Returns the exit status. Each round starts new processes, because two processes of one version differ, too."""
    names = ["cloudverge", *a.names]
    near, far = a.out / "loopback", a.out / f"{COMPARE_ROUND_TRIP_MS}ms"
    if near.exists() or far.exists():
        sys.exit(f"{a.out} has the results of another run: name a new folder with --out")
    system(names[1], Conditions()).install()  # this must not use up the time of the rounds
    ends = time.monotonic() + COMPARE_S
    near.mkdir(parents=True)
    on_loopback = argparse.Namespace(**vars(a) | dict(out=near, only=COMPARE_GROUPS, scale="small"))
    on_network = argparse.Namespace(**vars(a) | dict(only="stream", scale="tiny"))
    for number in range(1, COMPARE_ROUNDS + 1):
        began = time.monotonic()
        run_round(names, on_loopback, number, None)
        with open_network([COMPARE_ROUND_TRIP_MS], 1000, None) as network:
            run_round(names, on_network, number, network)
        if time.monotonic() + (time.monotonic() - began) > ends:  # another round would not fit
            break
    found = []
    for folder, groups in ((near, on_loopback.only), (far, on_network.only)):
        print(f"\n## {folder.name}", table(folder, names[0], names[1:]), sep="\n\n")
        found += [f"{folder.name}: {sentence}" for sentence in worse_rows(folder, *names, groups.split(","))]
    verdict = (
        "These rows failed, or are more than a fifth worse:"
        if found
        else "No row is more than a fifth worse."
    )
    print(f"\nCompared with {names[1]} in {number} rounds. {verdict}", *found, sep="\n  ")
    return 1 if found else 0


def worse_rows(folder: Path, ours: str, other: str, groups: list[str]) -> Iterator[str]:
    values, errors, _ = collect(folder)
    for group, name in product(groups, (ours, other)):
        if group in errors[name] or not values[name].keys() & GROUP_METRICS[group].keys():
            yield f"the group {group} failed for {name}: {errors[name].get(group, 'it did not run')}"
    for group in groups:
        yield from regressions(values[ours], values[other], GROUP_METRICS[group])


def round_trips_in(folder: Path) -> dict[float, Path]:
    return dict(sorted((float(each.name.removesuffix("ms")), each) for each in folder.glob("*[0-9]ms")))


def report(folder):
    for each in round_trips_in(folder).values() or [folder]:
        commits = filter(commit_in, collect(each)[0])
        references = (*commits, "moosefs-g2", "moosefs-flush-g2", "floor-noop", "limit-tcp")
        print(f"\n## {each.name}", table(each, "cloudverge", references), notes(each), sep="\n\n")


def write_chart(folder, target):
    if round_trips := round_trips_in(folder):
        target.write_text(network_chart({ms: competing_medians(each) for ms, each in round_trips.items()}))
    elif medians := competing_medians(folder):
        target.write_text(chart(medians))
    else:
        print(f"no chart: {folder} has no results of CloudVerge or a competitor", file=sys.stderr)


def milliseconds(text: str) -> list[float]:
    return [float(word) for word in text.split(",")]


def id_of(commit: str) -> str:
    """The short id of a commit, branch or tag; "" if this clone lacks it."""
    command = ["git", "-C", HERE, "rev-parse", "--quiet", "--verify", "--short=8", f"{commit}^{{commit}}"]
    return subprocess.run(command, stdout=subprocess.PIPE, text=True).stdout.strip()


def parser():
    ap = argparse.ArgumentParser(
        prog="./dev bench", description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    ap.add_argument(
        "command", choices=["list", "bench", "network", "compare", *PEER_COMMANDS, "crowd", "report", "chart"]
    )
    ap.add_argument("names", nargs="*")
    ap.add_argument("--rounds", type=int, default=3, help="how often each system runs; default: 3")
    ap.add_argument("--scale", choices=SCALES, help="default: full, and tiny on a network")
    ap.add_argument("--first-round", type=int, default=1)
    ap.add_argument("--repeats", type=int, default=1, help="of each group in a round, if it takes under 12 s")
    ap.add_argument("--disk", metavar="DIR", type=os.path.abspath, help="keep all stores and caches here")
    ap.add_argument("--round-trip-ms", type=milliseconds, help="default: 1,20")
    ap.add_argument("--mbit", type=float, help="the rate in each direction; default: 1000")
    ap.add_argument("--socket-limit", type=int, help="imitate this rmem_max and wmem_max for CloudVerge")
    ap.add_argument("--conditions", type=json.loads, help=argparse.SUPPRESS)  # from a run to its own commands
    ap.add_argument("--only", metavar="GROUPS", help="for example seq,fsync; the command list names all")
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
    ap.add_argument("--out", type=Path, help="the folder for the results; default: in bench/results")
    return ap


def arguments():
    ap = parser()
    a = ap.parse_args()
    if a.settle < 0 or a.measure <= 0:
        ap.error("--settle must be 0 or more, and --measure more than 0")
    expected = dict(report=["DIR"], chart=["DIR", "OUT.svg"], crowd=["NAME"]).get(a.command)
    if expected and len(a.names) != len(expected):
        ap.error(f"{a.command} takes {' '.join(expected)}")
    if a.command == "compare":
        if len(a.names) > 1 or a.only or a.scale:
            ap.error(
                "compare takes one commit, and has fixed groups and sizes; the command bench lets you choose them"
            )
        wanted = a.names[0] if a.names else LAST_RELEASE
        if not (commit := id_of(wanted)):
            ap.error(f"this clone has no commit {wanted}: correct the name, or fetch it")
        a.names = [f"cloudverge-{commit}"]
        a.out = a.out or HERE / "results" / time.strftime("%Y-%m-%d-compare-%H%M%S")
    if a.command not in ("report", "chart") and (unknown := [n for n in a.names if not kind_of(n)]):
        ap.error(f"unknown system {unknown[0]}: ./dev bench list names all")
    if unknown := [g for g in (a.only or "").split(",") if g and g not in GROUP_METRICS]:
        ap.error(f"unknown group {unknown[0]}: choose from {','.join(GROUP_METRICS)}")
    if a.command == "network":
        if unable := [n for n in a.names if not kind_of(n).runs_on_network]:
            ap.error(f"{unable[0]} runs only on loopback")
        a.scale, a.only = a.scale or "tiny", a.only or NETWORK_GROUPS
    elif a.round_trip_ms or a.mbit or a.socket_limit:
        ap.error("--round-trip-ms, --mbit and --socket-limit are options of the command network")
    kind = "-network" * (a.command == "network") + "-limited" * bool(a.socket_limit) + "-disk" * bool(a.disk)
    a.scale, a.out = a.scale or "full", a.out or HERE / "results" / (time.strftime("%Y-%m-%d") + kind)
    return a


def main():
    a = arguments()
    conditions = Conditions(*a.conditions or [a.disk])
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # so that the running system is stopped
    if a.command == "list":
        print(*PEERS, "cloudverge-ID, with the id of a commit", sep="\n")
        print("\nGroups for --only, and their rows:")
        print(*(f"  {group}: {' '.join(rows)}" for group, rows in GROUP_METRICS.items()), sep="\n")
    elif a.command == "report":
        report(Path(a.names[0].rstrip("/")))
    elif a.command == "chart":
        write_chart(*map(Path, a.names))
    elif a.command == "crowd":
        print(json.dumps(crowd(system(a.names[0], conditions), SCALES[a.scale]["crowd"])))
    elif a.command == "bench":
        bench(a.names or DEFAULT, a)
    elif a.command == "compare":
        sys.exit(compare(a))
    elif a.command == "network":
        with open_network(a.round_trip_ms or [1, 20], a.mbit or 1000, a.socket_limit) as network:
            bench(a.names or NETWORK_DEFAULT, a, network)
    else:
        for n in a.names:
            getattr(system(n, conditions), a.command)()


if __name__ == "__main__":
    main()
