"""Tells subscribers what changes in a space.

Among them are the kernel's caches, inotify, and the folder versions that sync apps compare.
"""

from collections.abc import Callable, Collection, Mapping, Sequence

from cloudverge_protocol.operations import Operation
from cloudverge_protocol.touched import Touched

Names = list[tuple[int, bytes]]


class Subscriber:
    """The base class of listeners, which override the events that they need.

    No method may wait or raise, because each is called in the middle of a change.
    """

    def accepted(self, op: Operation) -> None:
        """This device has changed names or attributes."""

    def written(self, ino: int) -> None:
        """Bytes that this device wrote to a file have become durable, and its extents name them."""

    def forgetting(self, inodes: Collection[int]) -> None:
        """These inodes are about to be forgotten with their listings and extents, and rebuilt.

        The old rows are still readable.
        """

    def committed(self, seqs: Sequence[int], seq: int) -> None:
        """A batch of this device was committed with these seqs, and the space is at ``seq``."""

    def note(self, touched: Touched) -> None:
        """Other devices have changed these rows. The local rows still show the old state."""

    def announce(self, touched: Touched) -> None:
        """A restore on this device is about to change these rows.

        The change does not pass through the kernel, so by default it is treated like a change by another device.
        """
        self.note(touched)

    def missed(self, known: Touched) -> None:
        """The metaserver cannot tell what others have changed, so any row may be outdated.

        A call of ``note`` with ``known`` follows. ``known`` has all local rows. If there are very many, it has only
        those in memory, and ``outdated`` names the rest later.
        """

    def taken_in(self) -> None:
        """The local rows now include all changes that ``note`` has announced."""

    def outdated(self, inodes: list[int], names: Names, done: Callable[[], None]) -> None:
        """Cached copies of these rows are outdated. Call ``done`` once, when they are dropped; that may be later."""
        done()

    def recalled(self, names: Collection[tuple[int, bytes]]) -> None:
        """Other devices have changed these names, but ``outdated`` does not report them.

        Usually the recall of their folder has already made the kernel forget them.
        """

    def misplaced(self, ino: int, offset: int, done: Callable[[], None]) -> None:
        """The kernel expected an append at ``offset``, but it was stored at another offset.

        Call ``done`` once, when the write(2) may return.
        """
        done()

    def succeeded(self, folders: Mapping[int, int]) -> None:
        """These folders have got new inodes, as in reconciling. ``folders`` maps each old inode to the new one."""


class Subscribers:
    """Passes each event to all subscribers, in the order in which they were added."""

    def __init__(self) -> None:
        self._all: tuple[Subscriber, ...] = ()
        # These two lists have only the subscribers of the two most frequent events.
        self._accepting: list[Subscriber] = []
        self._writing: list[Subscriber] = []

    def add(self, subscriber: Subscriber) -> None:
        self._set((*self._all, subscriber))

    def remove(self, subscriber: Subscriber) -> None:
        self._set(tuple(each for each in self._all if each is not subscriber))

    def _set(self, subscribers: tuple[Subscriber, ...]) -> None:
        self._all = subscribers
        self._accepting = [each for each in subscribers if type(each).accepted is not Subscriber.accepted]
        self._writing = [each for each in subscribers if type(each).written is not Subscriber.written]

    def accepted(self, op: Operation) -> None:
        for each in self._accepting:
            each.accepted(op)

    def written(self, ino: int) -> None:
        for each in self._writing:
            each.written(ino)

    def forgetting(self, inodes: Collection[int]) -> None:
        for each in self._all:
            each.forgetting(inodes)

    def committed(self, seqs: Sequence[int], seq: int) -> None:
        for each in self._all:
            each.committed(seqs, seq)

    def note(self, touched: Touched) -> None:
        for each in self._all:
            each.note(touched)

    def announce(self, touched: Touched) -> None:
        for each in self._all:
            each.announce(touched)

    def missed(self, known: Touched) -> None:
        for each in self._all:
            each.missed(known)

    def taken_in(self) -> None:
        for each in self._all:
            each.taken_in()

    def outdated(self, inodes: list[int], names: Names, done: Callable[[], None] = lambda: None) -> None:
        """Tell all subscribers of outdated rows, and call ``done`` when all of them have dropped their copies."""
        self._tell_all(lambda each, one_done: each.outdated(inodes, names, one_done), done)

    def recalled(self, names: Collection[tuple[int, bytes]]) -> None:
        for each in self._all:
            each.recalled(names)

    def misplaced(self, ino: int, offset: int, done: Callable[[], None]) -> None:
        self._tell_all(lambda each, one_done: each.misplaced(ino, offset, one_done), done)

    def _tell_all(
        self, tell: Callable[[Subscriber, Callable[[], None]], None], done: Callable[[], None]
    ) -> None:
        left = len(self._all) + 1

        def one_done() -> None:
            nonlocal left
            left -= 1
            if not left:
                done()

        for each in self._all:
            tell(each, one_done)
        one_done()

    def succeeded(self, folders: Mapping[int, int]) -> None:
        for each in self._all:
            each.succeeded(folders)
