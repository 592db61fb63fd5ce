"""A real client, with system calls by path in place of a kernel. They raise OSError, and can time out."""

import contextvars
import errno
import fcntl
import itertools
import os
import shutil
import socket
from contextlib import asynccontextmanager
from types import SimpleNamespace

import trio

from cloudverge_client.account.clusteraddress import Endpoints
from cloudverge_client.account.identity import TicketKeeper
from cloudverge_client.filedata.limits import Budgets
from cloudverge_client.operations.filesystem import Caller, Lock, SetattrRequest
from cloudverge_client.servers import connection, dialing
from cloudverge_client.space import openspace
from cloudverge_client.space.cachefolder import CacheFolder
from cloudverge_client.space.openspace import OpenSpace, SpaceUse
from cloudverge_client.space.startup import OwnerPolicy
from cloudverge_mount.kernel.goneinodes import GoneInodes
from cloudverge_mount.kernel.timeouts import Timeouts
from cloudverge_protocol.errors import CloudVergeError, Code, Unavailable, errno_of
from cloudverge_protocol.lockrules import END_MAX
from tests.simulation.world.cluster import AUTH_PORT, HOST, METASERVER_PORT
from tests.simulation.world.database import CLUSTER
from tests.simulation.world.network import round_trip

MIB = 1 << 20
CALLER, ROOT = Caller(0, 0, 1, 0o022), 1
BUDGETS = Budgets(
    dirty_bytes=4 * MIB, cache_bytes=8 * MIB, disk_cache_bytes=0
)  # so that the spill is read, too
TIMEOUT_S, UNLIMITED = 28.0, dict.fromkeys(("fsync", "fsyncdir", "setlk"), float("inf"))

_link = contextvars.ContextVar("link")


def use_network(network):
    async def connect(host, port, *, tls, timeout_s):
        try:
            with trio.fail_after(timeout_s):
                return await network.connect_client(_link.get(), port)
        except trio.TooSlowError:
            raise Unavailable(Code.TIMEOUT, f"port {port} did not accept") from None
        except OSError as error:
            raise Unavailable(Code.UNREACHABLE, f"cannot connect to port {port}: {error}") from None

    async def speaks_tls(host, port):
        return False

    dialing.connect, connection.speaks_tls = connect, speaks_tls
    socket.gethostname, openspace.software = current_name, str  # their lengths would change the trace


def current_name():
    return _link.get().name if _link.get(None) else ""


class _Tickets(TicketKeeper):
    user = "ann"

    def __init__(self, link, sign):
        super().__init__(CLUSTER)
        self._link, self._sign = link, sign

    def new(self):
        return self._sign()

    async def _fetch(self):
        await self.history()
        return self.new()

    async def history(self):
        with trio.move_on_after(5):
            await round_trip(self._link)
            return ""
        raise Unavailable(Code.UNREACHABLE, "auth does not answer")


class Device:
    def __init__(self, link, folder, sign, top="", *, is_read_only=False):
        """``top``: the folder that a guest sees. All paths begin with it."""
        self._top, self._is_read_only = top, is_read_only
        self.name, self.link, self._folder, self._sign = link.name, link, folder, sign
        self._numbers = itertools.count(1)
        self.space = None  # while it is mounted

    async def mount(self, *, task_status=trio.TASK_STATUS_IGNORED):
        """Runs until ``kill``."""

        async def work(_):
            self.space, self._timeouts = space, Timeouts(TIMEOUT_S, UNLIMITED, (), space.vfs.progress)
            task_status.started()
            await self._timeouts.watch()

        _link.set(self.link)
        tickets, folder = _Tickets(self.link, self._sign), CacheFolder(self._folder)
        endpoints = Endpoints(f"http://{HOST}:{AUTH_PORT}", (HOST, METASERVER_PORT), CLUSTER)
        owners = OwnerPolicy(True, 0, 0)
        use = SpaceUse(owners, self.name, read_only=self._is_read_only, budgets=BUDGETS, names=(self.name,))
        assert folder.lock()
        space, self._ended = OpenSpace(tickets, tickets.new(), lambda _: endpoints, folder, use), trio.Event()
        with trio.CancelScope() as self._life:
            await space.run(work)
        self._ended.set()

    async def kill(self):
        """The folder stays as it is now, whatever the cancelled tasks still write."""
        image = shutil.copytree(self._folder, self._folder.with_suffix(".killed"))
        self.space, was_cut, self.link.is_cut = None, self.link.is_cut, True
        self.link.drop_connections()
        self._timeouts.cancel_all(errno.ENOTCONN)
        self._life.cancel()
        await self._ended.wait()
        shutil.rmtree(self._folder)
        image.rename(self._folder)
        self.link.is_cut = was_cut

    async def call(self, name, *arguments, space=None):
        """``space``: the mount in which a file was opened."""
        await trio.lowlevel.checkpoint()
        if self.space is None or space not in (None, self.space):
            raise OSError(errno.ENOTCONN, "the mount was killed")
        _link.set(self.link)
        timeouts, request = self._timeouts, SimpleNamespace(unique=next(self._numbers), opcode=name)
        with trio.CancelScope() as scope:
            wait = timeouts.begin(request, scope)
            try:
                result = await getattr(self.space.vfs, name)(*arguments)
                if wait.verdict != errno.ENOTCONN:
                    return result
            except CloudVergeError as error:
                found = GoneInodes().answer(errno_of(error), name, arguments[0], CALLER.pid)
                raise OSError(found, f"{name}: {error.message}") from None
            finally:
                timeouts.end(wait)
        raise OSError(wait.verdict, f"{name} was cancelled")

    async def _inode(self, path):
        ino = ROOT
        for name in filter(None, path.removeprefix(self._top).split("/")):
            ino = (await self.call("lookup", ino, name.encode())).ino
        return ino

    async def _on_path(self, path, name, *arguments):
        """Returns the inode and the result. After ESTALE, Linux looks the path up once more."""
        for is_last in (False, True):
            ino = await self._inode(path)
            try:
                return ino, await self.call(name, ino, *arguments)
            except OSError as error:
                if is_last or error.errno != errno.ESTALE:
                    raise
        raise AssertionError("unreachable")

    async def _place(self, path):
        return await self._inode(os.path.dirname(path)), os.path.basename(path).encode()

    @asynccontextmanager
    async def open(self, path, flags=os.O_RDONLY):
        if flags & os.O_CREAT:
            fh, inode = await self.call("create", *await self._place(path), 0o644, flags, CALLER)
            ino = inode.ino
        else:
            ino, opened = await self._on_path(path, "open", flags, CALLER)
            fh = opened.fh
        file = File(self, ino, fh)
        try:
            yield file
        finally:
            await file.close()

    async def read(self, path):
        async with self.open(path) as file:
            return await file.read()

    async def write(self, path, data, *, syncs=False):
        async with self.open(path, os.O_WRONLY | os.O_CREAT | os.O_TRUNC) as file:
            await file.write(data)
            if syncs:
                await file.fsync()

    async def mkdir(self, path):
        await self.call("mkdir", *await self._place(path), 0o755, CALLER)

    async def unlink(self, path):
        await self.call("unlink", *await self._place(path))

    async def rmdir(self, path):
        await self.call("rmdir", *await self._place(path))

    async def rename(self, path, to, *, replaces=True):
        await self.call("rename", *await self._place(path), *await self._place(to), int(not replaces))

    async def link_file(self, path, to):
        await self.call("link", await self._inode(path), *await self._place(to))

    async def stat(self, path):
        return (await self._on_path(path, "getattr"))[1]

    async def listdir(self, path):
        listed = await self.call("listdir", await self._inode(path), 0, 100_000)
        return sorted(name.decode() for name, _, _ in listed[2:])

    async def fsync_folder(self, path):
        fh, space = await self.call("opendir", await self._inode(path)), self.space
        try:
            await self.call("fsyncdir", fh, space=space)
        finally:
            await self.call("releasedir", fh, space=space)

    async def sync(self):
        _link.set(self.link)
        await self.space.sync()

    async def pin(self, path):
        _link.set(self.link)
        await self.space.on_device.handlers["pin"]({"path": path})


class File:
    def __init__(self, device, ino, fh):
        self._device, self._space, self._ino, self._fh = device, device.space, ino, fh

    async def _call(self, name, *arguments):
        return await self._device.call(name, *arguments, space=self._space)

    async def read(self):
        data = b""
        while more := await self.read_at(len(data), MIB):
            data += more
        return data

    async def read_at(self, offset, size):
        return await self._call("read", self._fh, offset, size)

    async def write(self, data, offset=0):
        for start in range(0, len(data), MIB):
            await self._call("write", self._fh, offset + start, data[start : start + MIB])

    async def truncate(self, size):
        await self._call("setattr", self._ino, SetattrRequest(size=size), CALLER)

    async def fsync(self):
        await self._call("fsync", self._fh, False)

    async def flock(self):
        await self._call("setlk", self._ino, self._fh, Lock(self._fh, 0, 0, fcntl.F_WRLCK, 1, True), True)

    async def lockf(self):
        lock = Lock(self._fh, 0, END_MAX, fcntl.F_WRLCK, 1, False)
        await self._call("setlk", self._ino, self._fh, lock, True)

    async def begin_transaction(self):
        """Take sqlite's first lock. Raises BlockingIOError."""
        lock = Lock(self._fh, 0x4000_0002, 0x4000_01FF, fcntl.F_RDLCK, 1, False)
        await self._call("setlk", self._ino, self._fh, lock, False)

    async def close(self):
        try:
            await self._call("flush", self._fh)
        finally:
            await self._call("release", self._fh, self._fh)
