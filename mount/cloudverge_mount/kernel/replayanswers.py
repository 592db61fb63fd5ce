"""Answers the process that repeats the changes of other devices, so that programs get inotify events for them.

No notification to the kernel creates such an event, only a system call does. So a process makes the system call that
another device has made (``process/eventcalls``). Its requests are recognised by their pid. They are answered as if the
change happened now: a new name does not exist until it is created, and a removed one exists until it is removed.
Nothing is changed, and nothing waits for a lease.

No other program sees that. The system call holds the lock of the folder from the lookup of a name to its end, and the
kernel keeps nothing of these answers.

While nobody watches files, the table of handlers is the ordinary one, and requests cost nothing more.
"""

import errno
from collections.abc import Callable, Mapping
from functools import partial
from typing import Any, Final

from cloudverge_mount.kernel.protocol import abi, replies
from cloudverge_mount.kernel.protocol.abi import Opcode
from cloudverge_mount.kernel.protocol.arguments import Getattr
from cloudverge_mount.kernel.protocol.requests import Request
from cloudverge_mount.kernel.requestloop import Handler
from cloudverge_protocol.inodes import Inode

SIMULATED: Final = 1 << 62  # inode numbers from here on exist only in these answers
_HANDLE: Final = 1 << 62
_OPENED: Final = abi.FOPEN_KEEP_CACHE | abi.FOPEN_DIRECT_IO | abi.FOPEN_NOFLUSH  # leaves the pages alone
_CHANGES: Final = (Opcode.UNLINK, Opcode.RMDIR, Opcode.RENAME, Opcode.RENAME2)
_CREATIONS: Final = (Opcode.MKNOD, Opcode.MKDIR, Opcode.SYMLINK)

Names = Mapping[tuple[int, bytes], Inode | None]


class ReplayAnswers:
    """``table`` has the handler of each opcode. It is changed between ``begin`` and ``end``.

    ``on_shown`` gets the attributes that these answers give to the kernel.
    """

    def __init__(
        self, table: dict[int, Handler], on_shown: Callable[[Inode], None] = lambda inode: None
    ) -> None:
        self._on_shown = on_shown
        self._table = table
        self._ordinary: dict[int, Handler] = {}
        self._is_over = False
        self._pid = 0
        self._names: Names = {}
        self._then: Names = {}
        self._may_be_cached = False
        self._current: Callable[[Inode], Inode | None] = lambda inode: inode

    def begin(self, pid: int, current: Callable[[Inode], Inode | None]) -> None:
        """Answer process ``pid`` from now on.

        ``current`` returns an inode with its attributes of this moment, or None if the kernel must not get them yet.
        """
        if self._is_over:
            return
        self.end()
        self._pid, self._current = pid, current
        self._ordinary = dict(self._table)
        answers: dict[Opcode, Handler] = {
            Opcode.LOOKUP: self._lookup,
            Opcode.GETATTR: self._getattr,
            Opcode.SETATTR: self._getattr,
            Opcode.GETXATTR: self._getxattr,
            Opcode.OPEN: self._open,
            Opcode.FLUSH: self._ok,
            **dict.fromkeys(_CHANGES, self._change),
            **dict.fromkeys(_CREATIONS, self._create),
        }
        for opcode, answer in answers.items():
            self._table[opcode] = partial(self._choose, answer, self._table[opcode])
        self._table[Opcode.RELEASE] = partial(self._release, self._table[Opcode.RELEASE])

    def end(self, *, for_ever: bool = False) -> None:
        """Treat this process like any other. It must have ended, unless all requests are refused."""
        self._is_over = self._is_over or for_ever
        self._table.update(self._ordinary)

    def show(self, names: Names, then: Names) -> None:
        """The names that the process finds until it has made its change, and those after that."""
        self._names, self._then = names, then
        self._may_be_cached = True

    # --- handlers ----------------------------------------------------------------------------------------

    def _choose(self, answer: Handler, ordinary: Handler, request: Request, body: Any) -> Any:  # noqa: ANN401
        return (answer if request.pid == self._pid else ordinary)(request, body)

    def _release(self, ordinary: Handler, request: Request, body: Any) -> Any:  # noqa: ANN401
        """The kernel sends this request later, and without a pid."""
        return (self._ok if body.fh == _HANDLE else ordinary)(request, body)

    async def _ok(self, request: Request, body: Any) -> bytes:  # noqa: ANN401
        return replies.ok(request.unique)

    def _entry(self, request: Request, inode: Inode) -> bytes:
        shown = inode if inode.ino >= SIMULATED else self._current(inode)
        if shown is None:  # after other errors, the kernel drops the name and detaches inner mounts
            return replies.error(request.unique, errno.ENOMEM)
        self._on_shown(shown)
        return replies.entry(request.unique, shown, 0, 0)

    async def _lookup(self, request: Request, body: Any) -> bytes:  # noqa: ANN401
        inode = self._names.get((request.node, body.name))
        return replies.absent(request.unique, 0) if inode is None else self._entry(request, inode)

    async def _create(self, request: Request, body: Any) -> bytes:  # noqa: ANN401
        self._names = self._then
        return await self._lookup(request, body)

    async def _change(self, request: Request, body: Any) -> bytes:  # noqa: ANN401
        """The kernel may have taken a newer file of this name from its cache, and would move or remove that one.

        After ESTALE, it repeats the call and looks up each name.
        """
        if self._may_be_cached:
            self._may_be_cached = False
            return replies.error(request.unique, errno.ESTALE)
        self._names = self._then
        return replies.ok(request.unique)

    async def _getattr(self, request: Request, body: Any) -> Any:  # noqa: ANN401
        """Also for SETATTR, which changes nothing."""
        known = (*self._names.values(), *self._then.values())
        for inode in known:
            if inode is not None and inode.ino == request.node >= SIMULATED:
                return replies.attr(request.unique, inode, 0)
        return await self._ordinary[Opcode.GETATTR](request, Getattr(None))

    async def _getxattr(self, request: Request, body: Any) -> Any:  # noqa: ANN401
        if request.node >= SIMULATED:
            return replies.error(request.unique, errno.ENODATA)
        return await self._ordinary[Opcode.GETXATTR](request, body)

    async def _open(self, request: Request, body: Any) -> bytes:  # noqa: ANN401
        return replies.opened(request.unique, _HANDLE, _OPENED)
