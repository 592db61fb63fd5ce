"""Connects the parts of one chunkserver: data folder, store, frame port. HTTP and registration are in ``__main__``.

The server works as soon as it knows its membership, from the metaserver or from the data folder. Until then, it
answers HELLO with UNAVAILABLE.
"""

import asyncio
import ssl as tls
import time
from abc import ABC, abstractmethod
from collections.abc import Awaitable, Callable, Collection, Coroutine, Mapping
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

import structlog

from cloudverge_auth.keys import KeyRing
from cloudverge_chunkserver.capacity import Capacity
from cloudverge_chunkserver.clock import ClusterClock
from cloudverge_chunkserver.connections import Links
from cloudverge_chunkserver.damage import DamageList
from cloudverge_chunkserver.datafolder import Home, Membership
from cloudverge_chunkserver.fences import Fences
from cloudverge_chunkserver.groupcommit import Commits, Workers
from cloudverge_chunkserver.posixdisk import PosixDisk
from cloudverge_chunkserver.registration import Report
from cloudverge_chunkserver.replicas import Replicas
from cloudverge_chunkserver.rights import Rights, caller_of
from cloudverge_chunkserver.scrub import Scrub
from cloudverge_chunkserver.service import Service
from cloudverge_chunkserver.store import ChunkStore
from cloudverge_protocol.errors import Code, Unavailable
from cloudverge_protocol.ids import CHUNK_BYTES, PROTOCOL_VERSION, Epoch, ServerId, SpaceId
from cloudverge_protocol.messages import FrameType, Hello, HelloReply, Message
from cloudverge_wire.frameserver import Answer, FrameServer, Peer, serve_frames
from cloudverge_wire.limits import Callers, Shares

log = structlog.get_logger("cloudverge.chunkserver")

SOFTWARE = "cloudverge-chunkserver"
DAMAGE_REPORTED_MAX = 1000
SAVE_S = 5.0
USER_BYTES = 256 * 1024 * 1024  # of unanswered requests of one caller


class Security(NamedTuple):
    """TLS contexts as server and as client. None: no encryption."""

    server: tls.SSLContext | None = None
    client: tls.SSLContext | None = None
    insecure: bool = False


class Member(ABC):
    """What a chunkserver and a gateway share. The constructor opens the data folder."""

    def __init__(self, data_dir: Path, security: Security | None) -> None:
        self.home = Home(data_dir)
        self._security = security = security or Security()
        self._server_ticket = ""
        self.clock = ClusterClock()
        self.rights = Rights(self.clock.now_s)
        self.links = Links(self._hello, security.client)
        self._frames: FrameServer | None = None
        self._answered = asyncio.Event()  # by the metaserver

    @property
    def port(self) -> int:
        """The frame port."""
        assert self._frames is not None
        return self._frames.port

    def trust(
        self,
        member: Membership,
        server_ticket: str,
        hosts: Mapping[int, str] | None = None,
        epochs: Mapping[int, int] = frozendict(),
        removed: Collection[int] = (),
    ) -> None:
        """From now on, use these keys, this ticket and these hosts, and refuse older epochs and removed servers."""
        self.rights.trust(
            member.cluster,
            member.server,
            KeyRing.from_public(member.meta_keys),
        )
        self._answered.set()
        self.rights.removed = frozenset(removed)
        self._numbered(member.server)
        self._server_ticket = server_ticket or self._server_ticket
        self.rights.raise_floors((SpaceId(space), Epoch(epoch)) for space, epoch in epochs.items())
        if hosts is not None:
            self.links.hosts = {ServerId(server): host for server, host in hosts.items()}

    def _numbered(self, server: ServerId) -> None:  # noqa: B027  a gateway signs no receipts
        """This server has learnt its id."""

    @abstractmethod
    async def listen(self, host: str, port: int) -> None:
        """Begin to serve."""

    @abstractmethod
    def background(self, poke: Callable[[], None]) -> list[Coroutine[None, None, None]]:
        """Work that never ends. It calls ``poke`` if the metaserver should get a report now."""

    @abstractmethod
    def report(self) -> Report:
        """The contents of a heartbeat."""

    @abstractmethod
    def figures(self) -> dict[str, float]:
        """The metrics."""

    async def _serve(
        self,
        host: str,
        port: int,
        handle: Callable[[Peer, FrameType, Message, memoryview], Answer | Awaitable[Answer]],
    ) -> None:
        self._frames = await serve_frames(
            host,
            port,
            authenticate=self._authenticate,
            hello_reply=self._hello_reply,
            handle=handle,
            ssl=self._security.server,
            insecure=self._security.insecure,
            shares=Shares(caller_of, USER_BYTES),
            callers=Callers(caller_of),
            clock=self.clock.now_s,
            also_locally=self._security.server is not None,  # without TLS, loopback costs little more
        )

    async def close(self) -> None:
        """Answer running requests, then release the data folder."""
        if self._frames is not None:
            await self._frames.close()
        self.links.close()
        self._release()

    def _release(self) -> None:
        self.home.close()

    async def _authenticate(self, hello: Hello) -> object:
        if self.home.membership is None:
            raise Unavailable(Code.UNAVAILABLE, "this chunkserver has not yet been admitted to its cluster")
        return self.rights.caller(hello.token)

    def _hello(self) -> Hello:
        member = self.home.membership
        return Hello(PROTOCOL_VERSION, self._server_ticket, member.cluster if member else "", "", SOFTWARE)

    def _hello_reply(self) -> HelloReply:
        member = self.home.membership
        assert member is not None
        name = f"chunkserver-{member.server}"
        local = self._frames.local_socket if self._frames else ""
        return HelloReply(PROTOCOL_VERSION, member.cluster, member.history, name, time.time_ns(), (), local)


class ChunkServer(Member):
    """One chunkserver. The constructor opens the data folder."""

    def __init__(
        self,
        data_dir: Path,
        *,
        capacity_bytes: int = 0,
        reserve_bytes: int = -1,
        descriptors: int = 1024,
        security: Security | None = None,
        scrub_bytes_per_s: int = 0,
    ) -> None:
        super().__init__(data_dir, security)
        self._scrub_bytes_per_s = scrub_bytes_per_s
        self.workers = Workers()
        self.store = ChunkStore(
            PosixDisk(data_dir, descriptors),
            Capacity(capacity_bytes, reserve_bytes=reserve_bytes),
            DamageList(data_dir / "damage.json"),
            Fences(data_dir / "fences.json"),
        )
        commits = Commits(self.store.disk, self.workers)
        self.service = Service(
            self.store, commits, self.workers, self.rights, self.links, self.home.receipt_key
        )
        if self.home.membership is not None:
            self.trust(self.home.membership, "")

    @property
    def replicas(self) -> Replicas:
        """The handler of requests about replicas."""
        return self.service.replicas

    def _numbered(self, server: ServerId) -> None:
        self.service.server = server

    async def listen(self, host: str, port: int) -> None:
        """Recover the chunks on disk, then serve."""
        await self.workers.run(self.store.load)
        await self._serve(host, port, self.service.handle)

    def background(self, poke: Callable[[], None]) -> list[Coroutine[None, None, None]]:
        scrub = Scrub(self.replicas, self.workers, self._scrub_bytes_per_s, self.home.folder / "scrub.json")
        return [scrub.run(), self._save_damage(poke)]

    async def _save_damage(self, poke: Callable[[], None]) -> None:
        known = len(self.store.damage)
        while True:
            self._answered.clear()
            with suppress(TimeoutError):
                async with asyncio.timeout(SAVE_S):
                    await self._answered.wait()  # shares the wake-up of the heartbeat
            for file in (self.store.damage, self.home.marks):
                if not file.is_saved:  # an idle server wakes no thread
                    await self.workers.run(file.save)
            if len(self.store.damage) > known:
                poke()
            known = len(self.store.damage)

    def _release(self) -> None:
        self.workers.close()
        self.store.damage.save()
        self.store.disk.close()
        super()._release()

    def report(self) -> Report:
        """The contents of a heartbeat."""
        store = self.store
        room, claimed = store.disk.room(), store.claimed_bytes()
        free = store.capacity.free_bytes(room, claimed)
        return Report(
            free_bytes=free,
            capacity_bytes=store.capacity.total_bytes(room),
            open_bytes=claimed,
            chunks=store.chunks,
            damaged=[int(chunk) for chunk in store.damage.some(DAMAGE_REPORTED_MAX)],
            full=free < CHUNK_BYTES,
            disk=room.disk,
            disk_free_bytes=max(0, room.free_bytes - store.capacity.reserved_bytes(room)),
            stored_bytes=store.capacity.stored_bytes,
            last_chunk=0 if self.home.membership and self.home.marks.seen.mark else store.last_loaded,
        )

    def figures(self) -> dict[str, float]:
        """The metrics."""
        report = self.report()
        return {
            "free_bytes": report.free_bytes,
            "capacity_bytes": report.capacity_bytes,
            "open_claim_bytes": report.open_bytes,
            "stored_bytes": self.store.capacity.stored_bytes,
            "chunks": report.chunks,
            "open_chunks": len(self.store.open_chunks()),
            "damaged_chunks": len(report.damaged),
            "clock_ahead_seconds": self.clock.ahead_s,
            "appended_bytes_total": self.service.appended_bytes,
            "read_bytes_total": self.service.read_bytes,
        }
