#!/usr/bin/env python3
"""metaservers.py [--only scaling|costs|idle]: what further metaservers add, and what a save and an idle device cost.

scaling  Saves a second with one metaserver and with three, each limited to a tenth of a core (root, cgroups).
costs    CPU time of each kind of server for a save and for an idle device, without a limit. The sizing table uses it.
idle     Only that for an idle device. The last line has it as JSON.

A save is what a mount sends for create, write 4 KiB, fsync: an append to two chunkservers, then a batch with their
receipts. This program sends these frames itself, because real mounts would need the cores that the servers need.
Idle devices are real clients of the Python API. Ends with 1 if three commit less than 2.5 times the saves of one.
"""

import argparse
import asyncio
import json
import os
import secrets
import shutil
import stat
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import AsyncExitStack, ExitStack, contextmanager
from itertools import product
from pathlib import Path
from typing import Any

import httpx
import trio
import uvloop

from cloudverge_client import open_space
from cloudverge_client.account.credentials import Credentials, file_in_cluster_folder
from cloudverge_protocol import messages as m
from cloudverge_protocol.checksum import crc32c
from cloudverge_protocol.errors import Code, Unavailable
from cloudverge_protocol.ids import PROTOCOL_VERSION, InodeId
from cloudverge_protocol.inodes import Extent
from cloudverge_protocol.operations import Create, Entry, Write
from cloudverge_wire.frameclient import FrameClient

CV = Path(sys.executable).parent / "cv"
SPACES = 30
DEVICES_OF_EACH = 6
MEASURE_S = 20  # with the set-up, less than the life of a ticket
WARM_UP_S = 4
IDLE_S = 80  # twice the time after which a device fetches a new ticket
SETTLE_S = 360  # background jobs slow down gradually
LEAST_SETTLE_S = 20  # a device that has just started is not idle yet
RENEW_S = 2
SAVE_BYTES = 4096
TARGET = 2.5
PASSWORD = secrets.token_hex(8)
KINDS = ("metaserver", "postgres", "chunkserver", "auth")

Report = dict[str, Any]


def up(home: Path, metaservers: int) -> Report:
    words = [CV, "up", "--dir", home, "--no-web", "--json", "--metaservers", str(metaservers)]
    return dict(json.loads(subprocess.check_output(words, stderr=subprocess.DEVNULL)))


def pids_of(report: Report, kind: str) -> list[int]:
    pids = [server["pid"] for server in report["servers"] if server["name"].startswith(kind)]
    children = [Path(f"/proc/{pid}/task/{pid}/children").read_text().split() for pid in pids]
    return pids + [int(child) for each in children for child in each]


def cpu_ms(report: Report) -> dict[str, float]:
    def of(pid: int) -> float:
        try:
            fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
        except OSError:
            return 0.0
        return (
            sum(map(int, fields[11:15])) * 1000 / os.sysconf("SC_CLK_TCK")
        )  # with the children that have ended

    return {kind: sum(map(of, pids_of(report, kind))) for kind in KINDS}


def resident_kib(pid: int) -> int:
    return int(Path(f"/proc/{pid}/status").read_text().partition("VmRSS:")[2].split()[0])


@contextmanager
def limited(pid: int) -> Iterator[None]:
    """The process gets 10 ms of CPU time in each 100 ms."""
    is_v1 = Path("/sys/fs/cgroup/cpu/tasks").exists()
    top = Path("/sys/fs/cgroup/cpu" if is_v1 else "/sys/fs/cgroup")
    lines = [line.split(":", 2) for line in Path(f"/proc/{pid}/cgroup").read_text().splitlines()]
    former = next(path for _, kinds, path in lines if ("cpu" in kinds.split(",") if is_v1 else not kinds))
    group = top / f"cloudverge-bench-{pid}"
    group.mkdir()
    try:
        (group / ("cpu.cfs_quota_us" if is_v1 else "cpu.max")).write_text("10000")
        (group / "cgroup.procs").write_text(str(pid))
        yield
    finally:
        (top / former.lstrip("/") / "cgroup.procs").write_text(str(pid))
        group.rmdir()


class Saver:
    """The session of one user on that user's space."""

    def __init__(self, ticket: Report) -> None:
        self.ticket, self.saves = ticket, 0

    async def open(self) -> None:
        hello = m.Hello(PROTOCOL_VERSION, self.ticket["ticket"], follows=True)
        address, request = (
            self.ticket["metaserver"],
            m.SessionOpen(self.ticket["space"], os.urandom(16), "bench"),
        )
        while True:
            host, _, port = address.rpartition(":")
            self.meta = await FrameClient.connect(host, int(port), lambda: hello)
            try:
                self.opened: Any = (await self.meta.call(m.FrameType.SESSION_OPEN, request))[0]
                break
            except Unavailable as error:
                self.meta.close()
                if error.code != Code.NOT_HOME:
                    raise
                address = error.message
        self.mine = self.opened.session, self.opened.incarnation, self.opened.lease_epoch
        grants: Any = (await self.meta.call(m.FrameType.CHUNK_ALLOCATE, m.ChunkAllocate(*self.mine)))[0]
        self.grant = grant = grants.grants[0]
        first = grant.places[0]
        self.store = await FrameClient.connect(
            first.host, first.port, lambda: m.Hello(PROTOCOL_VERSION, grant.ticket)
        )

    async def save_until(self, end_s: float) -> None:
        renewed_s = time.monotonic()
        while time.monotonic() < end_s:
            await self.save()
            if time.monotonic() > renewed_s + RENEW_S:
                renewed_s = time.monotonic()
                await self.meta.call(m.FrameType.SESSION_RENEW, m.SessionRef(*self.mine))
        await self.meta.call(m.FrameType.SESSION_CLOSE, m.SessionRef(*self.mine))
        self.meta.close()
        self.store.close()

    async def save(self) -> None:
        grant, data, offset, now_ns = (
            self.grant,
            os.urandom(SAVE_BYTES),
            self.saves * SAVE_BYTES,
            time.time_ns(),
        )
        append = m.Append(
            grant.ticket, grant.chunk, grant.epoch, offset, (crc32c(data),), True, grant.places[1:]
        )
        stored: Any = (await self.store.call(m.FrameType.APPEND, append, (data,)))[0]
        ino, incarnation = InodeId(self.opened.first_id + 2 * self.saves), self.opened.incarnation
        create = Create(InodeId(1), b"%d" % ino, ino, ino + 1, stat.S_IFREG | 0o644, 0, 0, now_ns)
        write = Write(ino, (Extent(0, SAVE_BYTES, grant.chunk, offset),), SAVE_BYTES, now_ns, now_ns)
        entries = (
            Entry(incarnation, 2 * self.saves + 1, create),
            Entry(incarnation, 2 * self.saves + 2, write),
        )
        reply: Any = (await self.meta.call(m.FrameType.BATCH, m.Batch(*self.mine, stored.receipts, entries)))[
            0
        ]
        assert not reply.refused_number, reply
        self.saves += 1


async def saving(report: Report, tokens: list[str], *, is_limited: bool) -> tuple[float, dict[str, float]]:
    """Saves a second, and the CPU time of each kind of server for one of them."""
    async with httpx.AsyncClient(base_url=report["auth_url"], trust_env=False) as auth:
        asking = [auth.post("/v1/tickets", json={}, headers={"authorization": f"Bearer {t}"}) for t in tokens]
        savers = [Saver((await each).raise_for_status().json()) for each in asking]
    for saver in savers:
        await saver.open()
    with ExitStack() as stack:
        for pid in pids_of(report, "metaserver") if is_limited else ():
            stack.enter_context(limited(pid))
        end_s = time.monotonic() + WARM_UP_S + MEASURE_S
        running = asyncio.gather(*(saver.save_until(end_s + 0.5) for saver in savers))
        await asyncio.sleep(WARM_UP_S)
        saves, before = -sum(saver.saves for saver in savers), cpu_ms(report)
        await asyncio.sleep(MEASURE_S)
        saves, after = saves + sum(saver.saves for saver in savers), cpu_ms(report)
        await running
    return saves / MEASURE_S, {kind: (after[kind] - before[kind]) / saves for kind in KINDS}


def sign_up(home: Path, report: Report, spaces: int) -> list[str]:
    """The access tokens of new users, who can also use the Python API."""
    tokens = []
    for user in (f"user{number}" for number in range(spaces)):
        answer = httpx.post(
            f"{report['auth_url']}/v1/signup", json={"user": user, "password": PASSWORD}, trust_env=False
        )
        tokens.append(answer.raise_for_status().json()["access_token"])
        known = Credentials(
            report["cluster"], user, password=PASSWORD, refresh_token=answer.json()["refresh_token"]
        )
        file_in_cluster_folder(home, report["cluster"], user).save(known)
    return tokens


def in_words(costs: dict[str, float], unit: str) -> str:
    return ", ".join(f"{kind} {cost:.3f}" for kind, cost in costs.items()) + f" {unit}"


def scaling(home: Path, tokens: list[str]) -> bool:
    rates: dict[int, list[float]] = {1: [], 3: []}
    for count in (1, 3, 1, 3):
        report = up(home, count)
        time.sleep(3)  # for the spaces to move
        rate, costs = uvloop.run(saving(report, tokens, is_limited=True))
        rates[count].append(rate)
        print(f"{count} x 0.1 core: {rate:.0f} saves/s; {in_words(costs, 'ms of CPU for each')}", flush=True)
    ratio = sum(rates[3]) / sum(rates[1])
    print(f"three commit {ratio:.2f} times the saves of one (target: {TARGET})")
    return ratio >= TARGET


def save_costs(home: Path, tokens: list[str]) -> None:
    report = up(home, 1)
    rate, of_save = uvloop.run(saving(report, tokens, is_limited=False))
    print(
        f"one metaserver without a limit: {rate:.0f} saves/s; {in_words(of_save, 'ms of CPU for each')}",
        flush=True,
    )


def idle_costs(home: Path, spaces: int, settle_s: float, measure_s: float) -> dict[str, float]:
    """CPU ms a second of each kind of server for one device: the cluster with devices, less the cluster without."""
    report = up(home, 1)
    time.sleep(settle_s)  # also for the log of changes, and vacuum
    (metaserver,), devices = pids_of(report, "metaserver"), spaces * DEVICES_OF_EACH
    alone, kib = idle(report, measure_s), resident_kib(metaserver)
    print(
        f"no device: {in_words(alone, 'ms of CPU a second')}; the metaserver has {kib >> 10} MiB", flush=True
    )
    command = [sys.executable, __file__, "--idle-in", str(home), "--spaces", str(spaces)]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as clients:
        assert clients.stdout is not None
        assert clients.stdout.readline()
        time.sleep(settle_s)
        of_device = {kind: (cost - alone[kind]) / devices for kind, cost in idle(report, measure_s).items()}
        grown = (resident_kib(metaserver) - kib) / devices
    print(
        f"each of {devices} idle devices: {in_words(of_device, 'ms of CPU a second')}; {grown:.0f} KiB of metaserver"
    )
    return of_device


def idle(report: Report, seconds: float) -> dict[str, float]:
    before = cpu_ms(report)
    time.sleep(seconds)
    return {kind: (used - before[kind]) / seconds for kind, used in cpu_ms(report).items()}


async def stay_idle(home: Path, spaces: int) -> None:
    """Keep the spaces open until stdin ends."""
    async with AsyncExitStack() as stack:
        for user, device in product(range(spaces), range(DEVICES_OF_EACH)):
            cache = home.parent / f"cache-{user}-{device}"
            await stack.enter_async_context(open_space(cluster=home, user=f"user{user}", cache_dir=cache))
        print("open", flush=True)
        await trio.to_thread.run_sync(sys.stdin.read)


def main() -> int:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--only", choices=("scaling", "costs", "idle"))
    parser.add_argument("--spaces", type=int, default=SPACES, help=f"each has {DEVICES_OF_EACH} idle devices")
    parser.add_argument(
        "--settle",
        type=float,
        default=SETTLE_S,
        help=f"seconds before each idle measurement, at least {LEAST_SETTLE_S}",
    )
    parser.add_argument("--measure", type=float, default=IDLE_S, help="seconds of each idle measurement")
    parser.add_argument("--idle-in", type=Path, help=argparse.SUPPRESS)
    options = parser.parse_args()
    if options.idle_in:
        trio.run(stay_idle, options.idle_in, options.spaces)
        return 0
    folder, is_met = Path(tempfile.mkdtemp(prefix="cv-bench-")), True
    folder.chmod(0o711)
    home = folder / "cluster"
    try:
        tokens = sign_up(home, up(home, 1), options.spaces)
        if options.only in (None, "scaling"):
            is_met = scaling(home, tokens)
        if options.only in (None, "costs"):
            save_costs(home, tokens)
        if options.only != "scaling":
            of_device = idle_costs(home, options.spaces, max(options.settle, LEAST_SETTLE_S), options.measure)
            if options.only == "idle":
                print(json.dumps(of_device))
    finally:
        subprocess.run([CV, "down", "--force", "--dir", home], stdout=subprocess.DEVNULL)
        shutil.rmtree(folder)
    return 0 if is_met else 1


if __name__ == "__main__":
    sys.exit(main())
