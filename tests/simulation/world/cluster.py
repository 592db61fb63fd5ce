"""Real metaservers and chunkservers, started as their programs start them. Only auth is a stand-in."""

import asyncio
import os
import time
from collections import defaultdict
from functools import partial
from types import SimpleNamespace

import httpx
import trio
from msgspec.structs import replace

from cloudverge_auth.keys import SigningKey
from cloudverge_auth.tokens import Identity, sign_identity
from cloudverge_chunkserver import __main__ as chunkserver
from cloudverge_chunkserver import server
from cloudverge_chunkserver.memdisk import MemDisk
from cloudverge_chunkserver.settings import Settings
from cloudverge_client.account.authserver import Ticket
from cloudverge_metaserver import app as metaserver
from cloudverge_metaserver.settings import MetaSettings
from cloudverge_protocol.versions import HEADERS
from cloudverge_wire import frameserver
from cloudverge_wire.accept import Leave
from cloudverge_wire.versioncheck import CheckVersion
from tests.fixtures.postgres import USER
from tests.simulation.world.database import CLUSTER, DatabaseSocket
from tests.simulation.world.processes import Process

HOST, SPACE = "127.0.0.1", 7
AUTH_PORT, DATABASE_PORT, METASERVER_PORT, CHUNKSERVER_PORT = 1, 2, 100, 200
HTTP = 50  # added to a server's frame port
RESTART_S = 1.0  # as a supervisor does


class Cluster:
    quota_bytes = 0  # a case may set it, because each runs in a process of its own

    def __init__(self, folder, network, database, metaservers):
        self._folder, self._network, self.database = folder, network, database
        self._key = SigningKey.from_bytes(os.urandom(32))
        self._disks, self._apps, self._starts = defaultdict(MemDisk), {}, {}
        self._all_processes, self.processes = [], {}
        (folder / "dsn").write_text(
            f"postgresql://{USER}@{HOST}:{DATABASE_PORT}/{database.name}?sslmode=disable"
        )
        (folder / "token").touch(0o600)
        (folder / "token").write_text("t" * 64)
        self.metaservers = [self._add_metaserver(number) for number in range(metaservers)]
        self.chunkservers = [self._add_chunkserver(number) for number in range(3)]
        self._replace_system()

    def _common(self, port):
        return {"frame_port": port, "port": port + HTTP, "join_token_file": self._folder / "token"}

    def _add_metaserver(self, number):
        name = f"metaserver-{number + 1}"
        settings = MetaSettings(
            name=name if number else "",
            dsn_file=self._folder / "dsn",
            auth_url=f"http://{HOST}:{AUTH_PORT}",
            **self._common(METASERVER_PORT + number),
        )
        self._starts[name] = partial(metaserver.started, settings)
        return name

    def _add_chunkserver(self, number):
        name = f"chunkserver-{number + 1}"
        settings = Settings(
            data_dir=self._folder / name,
            metaserver_url=f"http://{HOST}:{METASERVER_PORT + HTTP}",
            **self._common(CHUNKSERVER_PORT + number),
        )
        self._starts[name] = partial(chunkserver._start, settings)
        return name

    def ticket(self, number, device, root, is_read_only):
        """With a ``root``, it is that of a guest in this folder."""
        who = Identity("1", "ann", number, device, SPACE, "owner", 1, self.quota_bytes, owner=1)
        if root:
            who = replace(who, sub=str(number + 1), name=device, role="editor", grant=number, root=root)
            who = replace(who, since=1.0)  # so the guest sees earlier states
        if is_read_only:
            who = replace(who, role="reader")
        return Ticket(
            sign_identity(self._key, CLUSTER, who, time.time()), 60.0, SPACE, who.role, who.grant, root
        )

    async def up(self):
        for name in self._starts:
            await self.start(name).wait()

    def start(self, name):
        """Returns an event for its readiness."""
        ready = trio.Event()

        async def serve():
            async with self._starts[name]():
                ready.set()
                await asyncio.Future()

        process = self.processes[name] = Process(name, self._network.scheduler, self._connect)
        task = process.create_task(serve())
        task.add_done_callback(asyncio.Task.result)  # logs a failed start
        self._all_processes.append((process, task))
        return ready

    def restart(self, name, after_s=RESTART_S):
        """Kill a server. The disk of a chunkserver loses what was not synced."""
        if not self.processes[name].is_dead:
            self.processes[name].kill()
            self._disks[name].crash()
            self._network.scheduler.after(after_s, self.start, name)

    # --- what the servers take for the operating system

    def _replace_system(self):
        open_folder = server.Home

        def open_until_killed(folder):
            home = open_folder(folder)
            home.abort = home.close
            asyncio.get_running_loop().resources[home] = None
            return home

        server.Home = open_until_killed
        server.PosixDisk = lambda folder, descriptors: self._disks[folder.name]
        frameserver.open_listener = lambda host, port, **_: SimpleNamespace(getsockname=lambda: (host, port))
        frameserver.Acceptor = self._accept
        metaserver.serve_http = chunkserver.serve_http = self._serve_http
        httpx.AsyncClient._init_transport = lambda *_, **__: httpx.MockTransport(self._request)
        os.kill = lambda pid, signal: self.restart(asyncio.get_running_loop().name)

    def _connect(self, process, port, protocol):
        if port == DATABASE_PORT:
            return DatabaseSocket(self.database, process, protocol)
        return self._network.connect_server(process, port, protocol)

    def _accept(self, listener, make, tls, join_token):
        port = listener.getsockname()[1]
        self._network.listen(port, asyncio.get_running_loop(), lambda: make(Leave(lambda: None)))

    async def _serve_http(self, app, host, port, **options):
        self._apps[port] = asyncio.get_running_loop(), httpx.ASGITransport(CheckVersion(app))
        self._network.listen(port, asyncio.get_running_loop(), asyncio.Protocol)
        return SimpleNamespace(url=f"http://{host}:{port}", port=port, close=partial(asyncio.sleep, 0))

    async def _request(self, request):
        if request.url.port == AUTH_PORT:
            keys = self._key.ring().to_json() | {"cluster": CLUSTER}
            nothing_revoked = {"spaces": {}, "links": [], "deleted": [], "version": "first"}
            nothing_revoked["keys"] = {
                "oldest": self._key.kid,
                "newest": self._key.kid,
                "published": [self._key.kid],
            }
            if request.url.params.get("version"):
                await asyncio.sleep(float(request.url.params["wait_s"]))
            return httpx.Response(
                200, json=keys if request.url.path == "/v1/keys" else nothing_revoked, headers=HEADERS
            )
        process, app = self._apps.get(request.url.port, (None, None))
        if process is None or process.is_dead:
            raise httpx.ConnectError("Connection refused")
        answered = asyncio.Event()
        answer = process.create_task(app.handle_async_request(request))
        answer.add_done_callback(lambda _: answered.set())
        try:
            async with asyncio.timeout(request.extensions["timeout"]["read"]):
                await answered.wait()
        except TimeoutError:
            raise httpx.ReadTimeout("no answer") from None
        return answer.result()
