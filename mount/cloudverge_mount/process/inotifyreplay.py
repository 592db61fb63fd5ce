"""Lets programs on this device hear of the changes of other devices: file managers, editors, bundlers in watch mode.

The kernel creates inotify events only for system calls. So a small process (``eventcalls``) repeats the calls of other
devices in the mount, and the mount answers it without changing anything (``kernel/replayanswers``). It starts with the
first change, and ends when no more changes come.

Only what a program watches matters. The process finds that out in /proc, which costs some milliseconds. So it looks at
most every ``LOOK_EVERY_S`` if that takes long. Changes in folders that were watched a moment ago need not wait for it.
At most ``PER_SECOND_MAX`` calls a second are repeated, and changes that come meanwhile are collected by name. Nothing
ever waits for this module.
"""

import errno
import itertools
import json
import math
import os
import subprocess
import sys
from typing import Any, Final

import structlog
import trio

from cloudverge_client.otherdevices.foreignevents import Event, Kind, Place
from cloudverge_client.space.vfs import Vfs
from cloudverge_mount.kernel.mount import KernelMount
from cloudverge_mount.kernel.replayanswers import SIMULATED, ReplayAnswers
from cloudverge_mount.process import eventcalls
from cloudverge_mount.process.config import MountConfig
from cloudverge_mount.process.eventscenes import Names, Scene, scene
from cloudverge_mount.process.workingfolders import WorkingFolders
from cloudverge_protocol.errors import CloudVergeError
from cloudverge_protocol.inodes import Inode

PER_SECOND_MAX: Final = 200
LOOK_SHARE: Final = 1 / 15
LOOK_EVERY_S: Final = 1.0
VALID_S: Final = 10.0  # how long a folder counts as watched without another look
PAUSE_S: Final = 0.05
IDLE_S: Final = 60.0
RETRY_S: Final = 1.0
ATTEMPTS: Final = 10  # of one call
_RACES: Final = (errno.ENOMEM, errno.ENOENT)  # with a newer change, or with the lookup of a program
_log = structlog.get_logger()


def _hidden_by(event: Event) -> tuple[Place | None, ...]:
    """The present names that the kernel is told not to have while this event is repeated. Pure."""
    return (event.place if event.kind in (Kind.CREATED, Kind.REPLACED, Kind.REMOVED) else None, event.to)


class InotifyReplay:
    """Also runs ``WorkingFolders``. Makes no events if the binding cannot, or if the user does not want them."""

    def __init__(self, config: MountConfig, kernel: KernelMount, vfs: Vfs) -> None:
        self._arguments = (str(config.mountpoint), *kernel.device.split(":"))
        is_off = config.options.noinotify or config.options.read_only  # the kernel refuses the calls then
        self._answers = None if is_off else kernel.replay
        self._inner_mounts = kernel.inner_mounts
        self._vfs = vfs
        self._changes = vfs.foreign_changes()
        self._folders = WorkingFolders(config.mountpoint, vfs)
        self._numbers = itertools.count(SIMULATED)
        self._life = trio.CancelScope()

    def end(self) -> None:
        """Stop, because the mount is about to end."""
        self._life.cancel()

    async def run(self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Repeat changes until ``end`` is called."""
        task_status.started()
        with self._life:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self._folders.run)
                if self._answers is not None:
                    await self._keep_repeating(self._answers)

    async def _keep_repeating(self, answers: ReplayAnswers) -> None:
        self._vfs.subscribe(self._changes)
        while True:
            await self._changes.arrived()
            try:
                await self._run_process(answers)
            except (CloudVergeError, OSError, ValueError, trio.BrokenResourceError) as error:
                _log.info("programs may have missed changes of other devices", reason=repr(error))
                await trio.sleep(RETRY_S)
            except Exception as error:
                _log.error("inotify events failed and start again", exc_info=error)
                await trio.sleep(RETRY_S)

    def _current(self, inode: Inode) -> Inode | None:
        found = self._changes.current(inode)
        return None if found is None else self._vfs.successors.shown(found)

    def _in_kernel(self, names: Names) -> Names:
        return {(self._vfs.successors.known(folder), name): inode for (folder, name), inode in names.items()}

    async def _run_process(self, answers: ReplayAnswers) -> None:
        """Start the process, and use it until there is nothing to do."""
        process = await trio.lowlevel.open_process(
            [sys.executable, "-P", "-m", eventcalls.__name__, *self._arguments],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.DEVNULL,
            cwd="/",
            start_new_session=True,
        )
        try:
            answers.begin(process.pid, self._current)
            await self._use(Caller(process, answers))
        finally:
            process.kill()
            await process.wait()  # until then, its requests must not change anything
            answers.end()

    async def _use(self, caller: Caller) -> None:
        watched, looked_at, next_look_at = set[int](), -math.inf, -math.inf
        while True:
            with trio.move_on_after(IDLE_S) as patience:
                await self._changes.arrived()
            if patience.cancelled_caught:
                return
            now = trio.current_time()
            must_look = now > looked_at + VALID_S or not self._changes.concern(watched)
            if must_look and now < next_look_at:
                await trio.sleep(PAUSE_S)
                continue
            if must_look:
                self._changes.looking()
                watched = set(map(self._vfs.successors.real, await caller.ask({"kind": "look"})))
                looked_at = trio.current_time()
                next_look_at = looked_at + min((looked_at - now) / LOOK_SHARE, LOOK_EVERY_S)
            for event in await self._changes.events(watched, is_all=must_look):
                await self._repeat(event, caller)
                await trio.sleep(1 / PER_SECOND_MAX)

    async def _repeat(self, event: Event, caller: Caller) -> None:
        for _ in range(ATTEMPTS):
            if (failed := await self._attempt(event, caller)) not in _RACES:
                break
        if failed:
            _log.debug("an event was not repeated", kind=event.kind, reason=os.strerror(failed))

    async def _attempt(self, event: Event, caller: Caller) -> int:
        """Returns an errno, or 0 if the event is repeated or outdated."""
        changes = self._changes
        way = await changes.way_to(event.place.folder)
        way_to = [] if event.to is None else await changes.way_to(event.to.folder)
        is_alive = await changes.inode(event.inode.ino) is not None
        target = event.target
        if target is not None and target.is_dir and await changes.inode(target.ino) is not None:
            event = event._replace(target=None)  # it was moved away, but the kernel would mark it as deleted
        shown = {inode.ino for _, inode in (*(way or ()), *(way_to or ()))}
        if not await changes.are_settled(shown | {event.inode.ino} if is_alive else shown):
            return errno.ETIMEDOUT
        planned = scene(event, way, way_to, self._numbers, is_alive=is_alive)
        if planned is None or not changes.is_current(event):
            return 0
        if any(place and self._inner_mounts.may_lead_to_one(place.name) for place in _hidden_by(event)):
            return 0  # the kernel would detach the inner mount when the helper does not find its name
        return await caller.play(
            Scene(planned.call, self._in_kernel(planned.names), self._in_kernel(planned.then))
        )


class Caller:
    """The running process."""

    def __init__(self, process: trio.Process, answers: ReplayAnswers) -> None:
        self._process, self._answers = process, answers
        self._unread = b""

    async def play(self, planned: Scene) -> int:
        """Let it make a call. Returns 0 or an errno."""
        self._answers.show(planned.names, planned.then)
        return int(await self.ask(planned.call))

    async def ask(self, call: dict[str, Any]) -> Any:  # noqa: ANN401
        """Its answer. Raises OSError if it has ended."""
        assert self._process.stdin is not None
        assert self._process.stdout is not None
        await self._process.stdin.send_all(json.dumps(call).encode() + b"\n")
        while b"\n" not in self._unread:
            received = await self._process.stdout.receive_some()
            if not received:
                raise OSError("the process has ended")
            self._unread += received
        line, _, self._unread = self._unread.partition(b"\n")
        return json.loads(line)
