"""Lists a large folder page by page, and lets other tasks run in between, although they may change the folder.

A name that exists during the whole listing must be in the result, even if its file is replaced meanwhile. Otherwise a
sync client would delete its copy. So names that change during the listing are looked up again at its end.
"""

from collections.abc import Callable, Container, Iterable
from typing import Final

from cloudverge_client.journal.subscribers import Names, Subscriber
from cloudverge_client.pacing import Pace
from cloudverge_client.space.vfs import Vfs
from cloudverge_host.caps import cap
from cloudverge_protocol.errors import Code, Refused
from cloudverge_protocol.inodes import Inode
from cloudverge_protocol.operations import Operation
from cloudverge_protocol.touched import Touched, names_met

LARGE: Final = cap(1000, tiny=5)  # a folder with more names than this is listed page by page
PAGE: Final = cap(256, tiny=5)


class ChangedNames(Subscriber):
    """Collects the names that change in some folders.

    Changes of other devices come in two steps: ``note`` tells their names, and ``taken_in`` says that they are applied.
    If this object has subscribed between the two, it has missed these names, and ``is_complete`` becomes false.
    """

    def __init__(self, folders: Container[int]) -> None:
        self._folders, self._has_heard = folders, False
        self.names, self.is_complete = set[tuple[int, bytes]](), True

    def _add(self, names: Iterable[tuple[int, bytes]]) -> None:
        self.names.update(each for each in names if each[0] in self._folders)

    def accepted(self, op: Operation) -> None:
        self._add(names_met(op))

    def note(self, touched: Touched) -> None:
        self._has_heard = True
        self._add(touched.names)

    def taken_in(self) -> None:
        self.is_complete &= self._has_heard
        self._has_heard = True

    def outdated(self, inodes: list[int], names: Names, done: Callable[[], None]) -> None:
        self._add(names)
        done()


async def list_in_turns(vfs: Vfs, folder: int) -> list[tuple[bytes, Inode]]:
    """All that is in the folder."""
    changed, pace = ChangedNames({folder}), Pace()
    vfs.ledger.subscribers.add(changed)
    try:
        found = await _pages(vfs, folder, pace)
        if not changed.is_complete:
            found = await _pages(vfs, folder, pace)
    finally:
        vfs.ledger.subscribers.remove(changed)
    for _, name in changed.names:
        await pace.give_way()
        try:
            found[name] = await vfs.lookup(folder, name)
        except Refused as error:
            if error.code != Code.NOT_FOUND:
                raise
            found.pop(name, None)
    return list(found.items())


async def _pages(vfs: Vfs, folder: int, pace: Pace) -> dict[bytes, Inode]:
    found, cookie = dict[bytes, Inode](), 0
    while page := await vfs.listing.listdir(folder, cookie, PAGE):
        found.update((name, inode) for name, inode, _ in page if name not in (b".", b".."))
        cookie = page[-1][2]
        await pace.give_way()
    return found
