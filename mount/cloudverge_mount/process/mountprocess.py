"""The mount process: signs in, takes the cache folder, opens the space, and serves it to the kernel.

A mount ends after an unmount, a SIGTERM or ``cvumount``. Then the kernel sends no requests any more, and ``OpenSpace``
sends what is pending.
"""

import os
import signal
from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path
from typing import Any, Final

import structlog
import trio
from msgspec.structs import replace

from cloudverge_mount.account.authserver import AuthClient
from cloudverge_mount.kernel import bindings
from cloudverge_mount.kernel.kernelcache import KernelCache
from cloudverge_mount.kernel.mount import KernelMount, fuse_options
from cloudverge_mount.operations.startup import OwnerPolicy
from cloudverge_mount.process import memory
from cloudverge_mount.process.cachefolder import Home
from cloudverge_mount.process.config import MountConfig
from cloudverge_mount.process.controlsocket import ControlServer
from cloudverge_mount.process.identify import locate, make_identity, record_of
from cloudverge_mount.process.inotifyreplay import InotifyReplay
from cloudverge_mount.process.openspace import OpenSpace, SpaceUse, patiently
from cloudverge_mount.process.pastrequests import PastRequests
from cloudverge_mount.process.runningmounts import MountRecord, is_listed, registered, runtime_folder
from cloudverge_mount.process.salvage import saved_instead
from cloudverge_mount.process.statefolders import remember, unsafe_place
from cloudverge_mount.process.statusreport import ServerList, describe
from cloudverge_mount.process.takefolder import take_folder_of
from cloudverge_protocol.errors import CloudVergeError

DRAIN_ON_SIGNAL_S: Final = 20.0
LISTED_EVERY_S: Final = 5.0

_log = structlog.get_logger()


class MountProcess:
    """One mount from start to end: ``await MountProcess(...).run()``.

    ``log_to`` is called with the cache folder as soon as it is ours, ``mounted`` when requests are answered.
    """

    def __init__(
        self, config: MountConfig, *, log_to: Callable[[Path], None], mounted: Callable[[], None]
    ) -> None:
        self._config = config
        self._log_to = log_to
        self._mounted = mounted
        self._space_name = config.space
        self._fuse: dict[
            str, Any
        ] = {}  # for cv status: the binding, the reason for it, missing features of the kernel
        self._stopping = False
        self._space: OpenSpace
        self._servers: ServerList
        self._record: MountRecord
        self._kernel: KernelMount

    async def run(self) -> None:
        """Returns when the mount has ended; raises CloudVergeError when it could not begin."""
        memory.tune_allocator()
        config, endpoints = self._config, locate(self._config)
        self._servers = ServerList(endpoints.tls())
        async with AuthClient(endpoints.auth_url, endpoints.tls()) as auth:
            cluster = endpoints.cluster or (await patiently(auth.keys)).cluster
            identity = make_identity(config, cluster, auth)
            ticket = await patiently(identity.ticket)
            self._space_name = await identity.space_name()
            home = Home(cluster, ticket.space, identity.account, ticket.grant or None)
            folder = await take_folder_of(home, config.cache_folder, owned=ticket.role == "owner")
            self._log_to(folder.path)
            where = (folder.path, runtime_folder() / f"{os.getpid()}.sock")
            self._record = record_of(config, identity.user, ticket, self._space_name, *where)
            remember(self._record)
            options = config.options
            use = SpaceUse(
                OwnerPolicy(options.preserve_owner, config.uid, config.gid),
                str(config.mountpoint),
                read_only=options.read_only,
                shows_past=not options.nosnapshots,
                is_strict="offline" in options.values,
                outlasts_sign_in=True,
            )
            space = OpenSpace(identity, ticket, lambda last: locate(config, last), folder, use)
            self._space = space
            await space.run(self._work)

    # --- serving -----------------------------------------------------------------------------------------

    async def _work(self, nursery: trio.Nursery) -> None:
        """Mount, and serve until the mount ends."""
        await nursery.start(self._control_at(self._record.socket).run)
        await self._serve(nursery)

    def _control_at(self, path: str) -> ControlServer:
        space = self._space
        return ControlServer(
            Path(path),
            self._status,
            self._progress,
            space.sync,
            self._end,
            PastRequests(space.vfs, space.meta).handlers,
        )

    async def _stay_listed(self, nursery: trio.Nursery, listed: ExitStack) -> None:
        """List the mount again when its files are gone: a user who logs out loses the runtime folder, not the mount."""
        while True:
            await trio.sleep(LISTED_EVERY_S)
            if is_listed(self._record):
                continue
            try:
                record = replace(self._record, socket=str(runtime_folder() / f"{os.getpid()}.sock"))
                await nursery.start(self._control_at(record.socket).run)
                listed.enter_context(registered(record))
                self._record = record
            except (CloudVergeError, OSError) as error:
                _log.warning("commands cannot find this mount", reason=str(error))

    async def _serve(self, nursery: trio.Nursery) -> None:
        chosen, space, vfs = self._config.options, self._space, self._space.vfs
        options = fuse_options(chosen, self._space_name, os.getuid() or os.geteuid())
        kernel, reason = bindings.attach(
            vfs.successors.for_kernel(), self._config.mountpoint, chosen, options
        )
        self._kernel = kernel
        _log.info("mounted", binding=kernel.binding, reason=reason)
        vfs.core.has_acls, vfs.core.kernel_forgets = kernel.has_acls, True
        self._fuse = {"binding": kernel.binding, "reason": reason, "missing": kernel.missing}
        cache_of_kernel = KernelCache(kernel)
        vfs.use_kernel(cache_of_kernel)
        replay = InotifyReplay(self._config, kernel, vfs)
        try:
            with ExitStack() as listed:
                listed.enter_context(registered(self._record))
                nursery.start_soon(self._stay_listed, nursery, listed)
                nursery.start_soon(self._heed_signals)
                nursery.start_soon(cache_of_kernel.run)
                nursery.start_soon(space.keep, "inotify events", replay.run)
                nursery.start_soon(
                    space.eviction.run,
                    space.folder.path,
                    kernel.revoke,
                    vfs,
                    space.content,
                    cache_of_kernel.drop,
                )
                nursery.start_soon(memory.trim_now_and_then)
                memory.settle()
                self._mounted()
                await kernel.serve()
        finally:
            replay.end()
            vfs.use_kernel(None)
            cache_of_kernel.end()
            kernel.detach()

    async def _status(self) -> dict[str, Any]:
        space = self._space
        if space.session.contact.is_away:
            return self._progress() | {"servers": []}
        try:
            ticket = (await space.identity.ticket()).ticket
        except CloudVergeError as error:
            return self._progress() | {"servers": [], "unknown": error.message}
        servers = await self._servers.get(space.endpoints.metaserver_url, ticket)
        return self._progress() | {"servers": servers} | self._servers.health

    def _progress(self) -> dict[str, Any]:
        space = self._space
        status = describe(self._config, space.session, space.vfs, space.content)
        reason = space.eviction.reason
        status |= {"space": self._space_name, "right_ended": reason, "fuse": self._fuse}
        others = [
            each for each in status["degraded"] if each not in reason
        ]  # which may quote the same refusal
        saved = [] if reason else saved_instead(space.folder.path)
        place = "" if self._config.cache_folder else unsafe_place(space.folder.path)
        silent = [space.vfs.core.disk.trouble, space.stalls.reason, *self._unreadable()] if not reason else []
        status["degraded"] = list(filter(None, [*space.failures, *others, *silent, *saved, place, reason]))
        status["not_sent"] = [*space.vfs.core.aside.open_reasons(), *saved]
        return status

    def _unreadable(self) -> list[str]:
        failed = self._space.content.unreadable
        if not failed:
            return []
        paths = self._space.vfs.known_paths(failed)
        return [f"{paths.of(ino)} could not be read ({why}): see cv doctor" for ino, why in failed.items()]

    # --- ending ------------------------------------------------------------------------------------------

    async def _heed_signals(self) -> None:
        """The first SIGTERM or SIGINT ends the mount in order, with time to ship; a second one, at once."""
        with trio.open_signal_receiver(signal.SIGTERM, signal.SIGINT) as signals:
            async with trio.open_nursery() as nursery:
                async for _ in signals:
                    if self._stopping:
                        await self._kernel.unmount()
                    else:
                        self._stopping = True
                        nursery.start_soon(self._stop)

    def _end(self) -> None:
        self._kernel.end_if_unmounted()

    async def _stop(self) -> None:
        await self._space.ship(DRAIN_ON_SIGNAL_S)
        await self._kernel.unmount()
