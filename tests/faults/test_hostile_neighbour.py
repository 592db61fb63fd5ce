"""A user with an ordinary account attacks all servers, while a mount of another user copies files.

The attacker sends floods of valid requests, and requests with random errors. They are signed and framed correctly, so
that they reach the handlers. The attacker works on the same machine, so its rate is limited: otherwise this test would
measure how much processor time the attacker takes.
"""

import contextlib
import itertools
import random
import threading
import time
from collections.abc import Iterator
from pathlib import Path

import httpx
import pytest

from cloudverge_protocol import messages as m
from cloudverge_protocol.codec import encode
from cloudverge_protocol.frames import encode_frame
from cloudverge_protocol.inodes import Extent
from cloudverge_protocol.messages import FrameType, Message
from cloudverge_protocol.operations import Rename, Setattr, Unlink
from tests.faults.test_lying_flood import FLOODS, encoded, pour
from tests.fixtures.accounts import settle
from tests.fixtures.cluster import Cluster
from tests.fixtures.flooding import rss_bytes
from tests.fixtures.framecaller import FrameCaller
from tests.fixtures.liars import Liar, liar_at_home

MEMORY_BYTES = 300 << 20  # by which a server may grow
AT_ONCE = 50
PAUSE_S = 0.3
PIECE = random.Random(0).randbytes(1 << 20)


def requests_of(liar: Liar) -> dict[str, list[tuple[FrameType, Message]]]:
    """Valid requests by server."""
    mine, space, chunk = liar.mine, liar.space, liar.chunk
    ops = [
        Setattr(liar.file, 1, mode=0o600),
        liar.write(Extent(0, 100, chunk.chunk, 0)),
        Rename(1, b"file", liar.folder, b"file", liar.file, 0, 0, False, 5000, 5001, 1),
        Unlink(1, b"file", liar.file, False, 1),
    ]
    (name,) = [
        name for name in liar.cluster.chunkservers() if liar.cluster.address(name)[1] == chunk.places[0].port
    ]
    ticket = liar.read_ticket(chunk.places[0].server)
    crcs = liar.crcs(b"")
    return {
        "metaserver-1": [
            (FrameType.BATCH, liar.batch(*ops, receipts=liar.receipts)),
            (FrameType.TREE, m.Tree(space, 1, deep=True)),
            (FrameType.LOAD, m.Load(space, (1,), ((1, b"file"),), ((liar.file, 0),), (1,))),
            (FrameType.FEED, m.Feed(space, 0)),
            (FrameType.MOMENTS, m.Moments(space, 1)),
            (FrameType.VERSIONS, m.Versions(space, 1, b"file")),
            (FrameType.TRASH, m.Trash(space)),
            (FrameType.CHANGED_BY, m.ChangedBy(space, "", 1e9)),
            (FrameType.SNAPSHOT, m.Snapshot(space, 1, b"name")),
            (FrameType.SESSION_RENEW, m.SessionRef(*mine)),
            (FrameType.IDS, m.Ids(*mine, 2)),
            (FrameType.CHUNK_ALLOCATE, m.ChunkAllocate(*mine)),
            (FrameType.CHUNK_LOCATE, m.ChunkLocate(space, (chunk.chunk,))),
            (
                FrameType.TICKETS,
                m.Tickets(space, *mine, (chunk.chunk,), (1, 2), (m.Span(liar.file, 0, 100),)),
            ),
            (FrameType.DAMAGE, m.Damage(space, chunk.chunk, 1)),
        ],
        name: [
            (FrameType.READ, m.Read(ticket, chunk.chunk, 0, 1000)),
            (
                FrameType.APPEND,
                m.Append(chunk.ticket, chunk.chunk, chunk.epoch, 0, crcs, True, chunk.places[1:]),
            ),
            (FrameType.REPLICA_DELETE, m.ReplicaDelete(ticket, (chunk.chunk,))),
        ],
    }


def spoiled(header: bytes, choose: random.Random) -> bytes:
    """The same bytes with some random errors."""
    data = bytearray(header)
    for _ in range(choose.randrange(1, 4)):
        at = choose.randrange(len(data))
        match choose.randrange(4):
            case 0:
                data[at] = choose.randrange(256)
            case 1:
                del data[at : at + choose.randrange(1, 9)]
            case 2:
                data[at:at] = choose.randbytes(choose.randrange(1, 9))
            case _:
                data[at:at] = data[: choose.randrange(200)]
        data = data or bytearray(b"\xc0")
    return bytes(data)


class Attack:
    """Sends spoiled requests until ``end``. ``sent`` counts them."""

    def __init__(self, liar: Liar, seed: int) -> None:
        self._liar, self._choose, self._over = liar, random.Random(seed), threading.Event()
        self.sent = 0
        self._threads = [
            threading.Thread(target=self._send, args=each) for each in requests_of(liar).items()
        ] + [threading.Thread(target=self._post)]
        for thread in self._threads:
            thread.start()

    def _send(self, server: str, valid: list[tuple[FrameType, Message]]) -> None:
        token = self._liar.person.identity if server == "metaserver-1" else lambda: valid[0][1].ticket
        while not self._over.is_set():
            caller = FrameCaller(self._liar.cluster.address(server))
            caller.hello(token())
            for number in range(1, AT_ONCE + 1):
                kind, message = self._choose.choice(valid)
                caller.send(encode_frame(kind, number, spoiled(encode(message), self._choose)))
            caller.end_sending()
            while caller.receive() is not None:
                self.sent += 1
            caller.close()
            self._over.wait(PAUSE_S)

    def _post(self) -> None:
        url = self._liar.cluster.server("auth")["url"]
        body = b'{"user": "mallory", "password": "guessed", "device": "laptop"}'
        with httpx.Client(base_url=url, timeout=30) as http:
            for path in itertools.cycle(
                ("/v1/login", "/v1/refresh", "/v1/tickets", "/v1/machine", "/v1/enrol")
            ):
                if self._over.is_set():
                    return
                http.post(
                    path, content=spoiled(body, self._choose), headers={"content-type": "application/json"}
                )
                self.sent += 1
                self._over.wait(PAUSE_S / AT_ONCE)

    def end(self) -> None:
        """Stop all threads."""
        self._over.set()
        for thread in self._threads:
            thread.join()


@pytest.fixture
def attacker(cluster: Cluster) -> Iterator[Liar]:
    made = liar_at_home(cluster, settle(cluster, "carol"))
    yield made
    made.close()


def copied_mib_per_s(folder: Path, for_s: float) -> float:
    """How fast a program writes files, with fsync, and reads them."""
    began_s, copied = time.monotonic(), 0
    while time.monotonic() < began_s + for_s:
        path = folder / f"copy-{copied % 20}"
        with path.open("wb") as file:
            file.write(PIECE * 4)
            file.flush()
        assert path.read_bytes() == PIECE * 4
        copied += 1
    return 4 * copied / (time.monotonic() - began_s)


def beside_an_attack(cluster, attacker, for_s, wanted):
    """A mount's part of its usual speed beside ``wanted`` requests or more, and the servers' growth in MiB."""
    mount = cluster.mount()
    copied_mib_per_s(mount.path, 1)
    alone = copied_mib_per_s(mount.path, max(2, for_s / 30))
    servers = {each["name"]: each["pid"] for each in cluster.report["servers"] if each["name"] != "postgres"}
    before = {name: rss_bytes(pid) for name, pid in servers.items()}
    attack, speeds = Attack(attacker, seed=1), list[float]()
    ends_at, floods = time.monotonic() + for_s, itertools.cycle(FLOODS.values())
    while time.monotonic() < ends_at or attack.sent <= wanted:
        flood = threading.Thread(
            target=_flood, args=(attacker, next(floods)[0]) if for_s > 60 else (None, None)
        )
        flood.start()
        speeds.append(copied_mib_per_s(mount.path, for_s / 5))
        flood.join()
    attack.end()
    grown = {name: (rss_bytes(pid) - before[name]) >> 20 for name, pid in servers.items()}
    print(
        f"{attack.sent} requests; alone {alone:.0f} MiB/s, beside the attack {speeds}; grown by {grown} MiB"
    )
    return sum(speeds) / len(speeds) / alone, grown


@pytest.mark.parametrize(
    ("for_s", "wanted"),
    [(5, 500), pytest.param(600, 100_000, marks=[pytest.mark.soak, pytest.mark.timeout(1200)])],
)
def test_others_copy_their_files_during_an_attack_and_the_servers_stay_small(
    cluster, attacker, for_s, wanted
):
    _, grown = beside_an_attack(cluster, attacker, for_s, wanted)
    assert max(grown.values()) < MEMORY_BYTES >> 20


def _flood(liar, make) -> None:
    """One flood; a server may close its connection at any time."""
    if make is not None:
        with contextlib.suppress(OSError):
            pour(liar, [encoded(messages) for messages in make(liar)])
