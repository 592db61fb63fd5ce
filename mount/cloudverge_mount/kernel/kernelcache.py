"""What the kernel may cache of the mount, for how long, and how the mount makes it forget.

While this mount may read a folder, no other mount changes it. So the kernel may keep its names and attributes for a
long time, and also the information that a name does not exist. Before the mount stops reading a folder, ``forget`` ends
all of this. ``drop`` ends it for files that another device has changed. There are two exceptions:

- Attributes of a file with a setuid or setgid bit. A write may clear the bit, and the kernel does not ask again.
- Names that do not exist in the root, which the kernel does not keep at all.

Since Linux 6.16, the mount can let the kernel look up all names again (``renew_names``), which waits for nothing. But
it detaches inner mounts, so the mount stops using it when it first finds one. Older kernels and pyfuse3 cannot do it at
all. Without it, names are kept for a moment only while other devices use the space, and ``forget`` waits until this
time is over. Before Linux 6.2 and with pyfuse3, the notification about one name detaches inner mounts, too. With the
option ``innermounts``, names are always kept for a moment only there, so that no notification is needed.

Linux 6.19 and later keep the information that a name does not exist, even if they are told to forget this name. So
the kernel may keep that for ``ABSENT_S`` at most.

Other notifications may block in the kernel until the mount has answered a request about the same file. So threads send
them, and no answer to a recall may depend on them. Notifications about listings are an exception, because the kernel
locks these only while it copies them.
"""

import errno
import stat
import threading
import time
from collections.abc import Callable, Collection, Iterable
from functools import partial
from pathlib import Path
from typing import Final

import structlog
import trio

from cloudverge_mount.kernel.mount import LONG_S, KernelMount

SHORT_S: Final = 0.05
SPARE_S: Final = 0.05  # the kernel's clock is coarse
LISTING_S: Final = 0.01  # a listing that was given earlier than this has reached the kernel's caches
AGAIN_S: Final = 1.0  # if it has not, it is forgotten after this time
LOOK_EVERY_S: Final = 0.001
BLOCKED_S: Final = 2.0  # a notification that takes longer may wait for the recall that waits for it
WAITING_MAX: Final = 10_000  # batches
ROOT: Final = 1
_SETID_OR_KIND: Final = stat.S_IFREG | stat.S_ISUID | stat.S_ISGID
_SETID_FILES: Final = (
    stat.S_IFREG | stat.S_ISUID,
    stat.S_IFREG | stat.S_ISGID,
    stat.S_IFREG | stat.S_ISUID | stat.S_ISGID,
)
_NOT_CACHED: Final = (errno.ENOENT, errno.ENOTCONN, errno.ENODEV)  # unknown to the kernel, or unmounted

Names = list[tuple[int, bytes]]
Known = Callable[[Iterable[int]], tuple[list[int], Names]]
_log = structlog.get_logger()


def attributes_s(mode: int, cache_s: float) -> float:
    """How long the kernel may keep the attributes of an inode with this mode. ``cache_s`` is the usual time. Pure."""
    return cache_s if mode & _SETID_OR_KIND not in _SETID_FILES else 0.0


def absence_s(parent: int, cache_s: float) -> float:
    """How long the kernel may remember that a name does not exist in this folder. Pure."""
    return 0.0 if parent == ROOT else cache_s


def waits_in_kernel(thread: int) -> bool:
    """Whether this thread sleeps uninterruptibly, as for a locked page. Without /proc, that must be assumed."""
    try:
        return Path(f"/proc/self/task/{thread}/stat").read_bytes().rpartition(b") ")[2].startswith(b"D")
    except OSError:
        return True


class KernelCache:
    """``run`` sends the queued notifications. Call ``end`` before the mount is detached.

    ``expects_inner_mounts``: never do what could detach an inner mount, also while none is known.
    """

    def __init__(self, kernel: KernelMount, *, expects_inner_mounts: bool = False) -> None:
        self._kernel = kernel
        self._files_todo, self._files = trio.open_memory_channel[tuple[list[int], Callable[[], None]]](
            WAITING_MAX
        )
        self._names_todo, self._names = trio.open_memory_channel[Names](WAITING_MAX)
        self._appends_todo, self._appends = trio.open_memory_channel[tuple[int, int, Callable[[], None]]](
            WAITING_MAX
        )
        self._is_due_again = trio.Event()
        self._may_be_told = False  # names of a listing may have reached the kernel after ``renew_names``
        self._known: Known = lambda folders: ([], [])
        self._expects_inner_mounts = expects_inner_mounts
        self._has_renewal = kernel.has_epochs
        self._is_always_brief = expects_inner_mounts and not kernel.has_expiry
        self._is_brief = self._is_always_brief
        self._ended = False
        if self._is_always_brief:
            kernel.lasting.cache_s = SHORT_S
        self._can_renew(may_look=False)

    # --- inner mounts ------------------------------------------------------------------------------------

    @property
    def keeps_inner_mounts(self) -> str:
        """For the status: "always", "once-seen" or "no"."""
        if self._has_renewal:
            return "once-seen"
        return "always" if self._kernel.has_expiry or self._is_always_brief else "no"

    @property
    def endangered_mounts(self) -> list[str]:
        """The paths of the inner mounts that this mount cannot keep, also those that are detached already."""
        return sorted(self._kernel.inner_mounts.seen) if self.keeps_inner_mounts == "no" else []

    def look_for_inner_mounts(self) -> None:
        """Bring ``keeps_inner_mounts`` and ``endangered_mounts`` up to date."""
        if not self._can_renew() and self.keeps_inner_mounts == "no":
            self._kernel.inner_mounts.find()

    def _can_renew(self, *, may_look: bool = True) -> bool:
        """Whether ``renew_names`` exists and is harmless now. One inner mount ends that for good: more may follow."""
        inner = self._kernel.inner_mounts
        if self._has_renewal and (self._expects_inner_mounts or inner.seen or (may_look and inner.find())):
            self._has_renewal = False
            self._kernel.lasting.absent_s = SHORT_S
        return self._has_renewal

    # --- how long ----------------------------------------------------------------------------------------

    def watch(self, foreign: Collection[int]) -> None:
        """The units that other mounts may change now, as they change: the kernel keeps nothing of them."""
        self._kernel.lasting.foreign = foreign

    async def shorten(self, known: Known) -> None:
        """Other devices use the space. ``known`` returns the open files, and the names in the root and some folders.

        The mount should still be able to answer every request, because this may wait for them, up to ``BLOCKED_S``.
        """
        self._known = known
        if self._is_brief or self._can_renew():
            return
        lasting = self._kernel.lasting
        self._is_brief = True
        lasting.cache_s = SHORT_S
        # A name that only expires leaves the names below it in the cache, so each one needs its own notification.
        inodes, names = known(lasting.told if self._kernel.has_expiry else ())
        lasting.told.clear()
        self.drop(inodes, [])
        self.look_for_inner_mounts()
        await self._send_names_until_blocked(names)
        await self._forget_listings(lasting.listed | {ROOT})
        await trio.sleep(max(0.0, lasting.absent_until - time.monotonic()))

    async def _send_names_until_blocked(self, names: Names) -> None:
        """If a notification is blocked, its thread goes on alone."""
        sent = 0

        def send() -> None:
            nonlocal sent
            for name in names:
                self._send_names([name])
                sent += 1

        async def watch(waiting: trio.CancelScope) -> None:
            before = -1
            while before != sent:
                before = sent
                await trio.sleep(BLOCKED_S)
            waiting.cancel()

        async with trio.open_nursery() as nursery:
            nursery.start_soon(watch, nursery.cancel_scope)
            await trio.to_thread.run_sync(send, abandon_on_cancel=True)
            nursery.cancel_scope.cancel()

    def lengthen(self) -> None:
        """No other device uses the space any more."""
        if not self._is_always_brief:
            self._is_brief = False
            self._kernel.lasting.cache_s = LONG_S

    # --- forgetting --------------------------------------------------------------------------------------

    async def forget(self, units: Collection[int]) -> None:
        """Return when the kernel asks for the names and listings of these folders again; 0: of all folders.

        The mount must have stopped answering from them.
        """
        lasting = self._kernel.lasting
        is_all = 0 in units
        lasting.turn += 1
        if is_all or not lasting.told.isdisjoint(units):
            await self._forget_names()
        listed = {*lasting.listed, ROOT} if is_all else lasting.listed.intersection(units)
        if listed or ROOT in units:
            await self._forget_listings(listed | ({ROOT} & {*units}))

    async def _forget_names(self) -> None:
        lasting = self._kernel.lasting
        if self._has_renewal:
            listed_s = trio.current_time() - lasting.listed_at
            if listed_s < LISTING_S:
                await trio.sleep(LISTING_S - listed_s)
                self._may_be_told = True
                self._is_due_again.set()
            if self._can_renew():
                self._try(self._kernel.renew_names)
                lasting.told.clear()
                return
        if self._kernel.has_epochs:  # an inner mount may have appeared since the last ``shorten``
            await self.shorten(self._known)
        await trio.sleep(SHORT_S + SPARE_S)

    async def _forget_listings(self, folders: set[int]) -> None:
        """The root is among them, if necessary: the kernel never looks its name up, so it would keep the attributes."""
        self._kernel.lasting.listed -= folders
        await trio.to_thread.run_sync(self._send_files, folders, abandon_on_cancel=True)

    def drop(self, inodes: list[int], names: Names, done: Callable[[], None] = lambda: None) -> None:
        """Make the kernel forget attributes and pages of ``inodes``, and the (folder, name) pairs in ``names``.

        ``done`` is called when the inodes are forgotten.
        """
        try:
            if names and (self._kernel.is_revoked or not self._is_always_brief):
                self._drop_names(names)
            self._files_todo.send_nowait((inodes, done))
        except trio.WouldBlock:
            done()
            _log.warning(
                "the kernel may show outdated files for a while", inodes=len(inodes), names=len(names)
            )

    def _drop_names(self, names: Names) -> None:
        kernel = self._kernel
        is_told = self._may_be_told or not kernel.lasting.told.isdisjoint(folder for folder, _ in names)
        if self._has_renewal and not is_told and not kernel.is_revoked:
            return  # each needless renewal could meet a filesystem that is just being mounted
        if (kernel.is_revoked and kernel.has_epochs) or self._can_renew():
            self._try(kernel.renew_names)
        else:
            self.look_for_inner_mounts()
            self._names_todo.send_nowait(names)

    def drop_misplaced(self, ino: int, offset: int, done: Callable[[], None]) -> None:
        """Drop the pages into which the kernel has copied an append that it has not got an answer for.

        If the last of these pages was not cached, it stays locked until the answer, and readers never get its bytes.
        So ``done`` is called when the pages are gone, or when the drop waits for a lock. A time limit cannot tell
        that from a busy machine.
        """
        try:
            self._appends_todo.send_nowait((ino, offset, done))
        except trio.WouldBlock:
            self.drop([ino], [], done)

    async def run(self) -> None:
        """Send the queued notifications. Runs until cancelled."""
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._run_names)
            nursery.start_soon(self._run_appends)
            nursery.start_soon(self._renew_again)
            async for inodes, done in self._files:
                try:
                    await trio.to_thread.run_sync(self._send_files, inodes, abandon_on_cancel=True)
                finally:
                    done()

    async def _run_names(self) -> None:
        async for names in self._names:
            await trio.to_thread.run_sync(self._send_names, names, abandon_on_cancel=True)

    async def _run_appends(self) -> None:
        async for ino, offset, done in self._appends:
            try:
                await self._drop_until_locked(ino, offset)
            finally:
                done()

    async def _drop_until_locked(self, ino: int, offset: int) -> None:
        thread = 0

        def send() -> None:
            nonlocal thread
            thread = threading.get_native_id()
            self._try(partial(self._kernel.invalidate_from, ino, offset))

        async def watch(waiting: trio.CancelScope) -> None:
            while not (thread and waits_in_kernel(thread)):  # noqa: ASYNC110
                await trio.sleep(LOOK_EVERY_S)
            waiting.cancel()

        async with trio.open_nursery() as nursery:
            nursery.start_soon(watch, nursery.cancel_scope)
            await trio.to_thread.run_sync(send, abandon_on_cancel=True)
            nursery.cancel_scope.cancel()

    async def _renew_again(self) -> None:
        while True:
            await self._is_due_again.wait()
            self._is_due_again = trio.Event()
            await trio.sleep(AGAIN_S)
            if self._can_renew():
                self._try(self._kernel.renew_names)
            self._may_be_told = self._is_due_again.is_set()

    def end(self) -> None:
        """Send no more notifications."""
        self._ended = True

    def _send_files(self, inodes: Iterable[int]) -> None:
        for ino in inodes:
            self._try(partial(self._kernel.invalidate_inode, ino))

    def _send_names(self, names: Names) -> None:
        for parent, name in names:
            self._try(partial(self._kernel.invalidate_entry, parent, name))

    def _try(self, notify: Callable[[], None]) -> None:
        if self._ended:
            return
        try:
            notify()
        except OSError as error:
            if error.errno not in _NOT_CACHED:
                _log.warning("the kernel may show an outdated file", reason=str(error))
