"""Messages about leases: which mounts may read and change a space while several of them use it.

A *unit* is the part of a space that one lease covers: a folder with the files in it, or a single file. ``WHOLE_SPACE``
stands for everything. The metaserver cannot send requests to a mount. So each mount always has one EVENTS request open,
and the metaserver answers it when it has something to say.

The metaserver keeps leases in memory. A *term* is the time from one start of this memory to the next. After a restart,
each mount declares what it holds with its first EVENTS of the new term. Messages with an old term change nothing: the
reply then has the new term and nothing else.

Grants and recalls have a version, which rises with each change of leases. Messages can overtake each other, and the
version tells the newer one.
"""

from typing import Annotated, Final

from msgspec import Meta

from cloudverge_protocol.ids import Epoch, Incarnation, InodeId, Seq, SessionId
from cloudverge_protocol.messages.base import Message

WHOLE_SPACE: Final = InodeId(0)
NAME_UNITS: Final = 1 << 62  # from here on, a unit is the hash of one name in one folder
NO_VERSION: Final = -1  # older than all that a mount knows, so released mounts ignore it, too
UNITS_MAX: Final = 10_000
AWAITED_MAX: Final = 8  # files that a mount is asked to upload first; a recall of more changes no order
LEASE_WAIT_S: Final = 20.0  # the longest time until a request is answered

Units = Annotated[tuple[InodeId, ...], Meta(max_length=UNITS_MAX)]
Versions = Annotated[tuple[tuple[InodeId, int], ...], Meta(max_length=UNITS_MAX)]


class Change(Message, frozen=True):
    """The rows that the operations ``first`` to ``last`` of the oplog touched, all of one session.

    Inodes that they created are left out, because no other mount knows them.
    """

    first: Seq
    last: Seq
    session: SessionId
    inodes: tuple[InodeId, ...]
    names: tuple[tuple[InodeId, bytes], ...]


class Recall(Message, frozen=True):
    """The metaserver wants ``units`` back. The mount must answer with RELEASE, even if it does not have them."""

    number: int  # also its version
    kind: int  # 1: let others read; 2: give up changing and reading; 3: stop reading
    units: Units


class Events(Message, frozen=True):
    """Wait for news: recalls with a number above ``version``, a seq above ``seq``, or a change of ``others``.

    ``held``, ``reads`` and ``opened`` count only in the first request of a term: the units that the mount may change,
    whether it relies on reading the rest, and its open files and folders.
    """

    session: SessionId
    incarnation: Incarnation
    lease_epoch: Epoch
    term: int = 0  # 0: not known yet
    version: int = 0
    seq: Seq = Seq(0)
    others: int = -1  # the number of other devices that the mount was told; -1: none yet
    held: Versions = ()
    reads: bool = False
    wait_s: float = LEASE_WAIT_S
    opened: Units = ()
    knows_uploads: bool = False  # the mount heeds the marks of files, and knows ``Acquire.parts``


class EventsReply(Message, frozen=True):
    """The news. ``others``: the names of the other devices that use the space.

    ``changes`` are all operations after the seq of the request up to ``seq``. They are empty if the metaserver does not
    remember them all: FEED has them.
    """

    term: int
    seq: Seq = Seq(0)
    recalls: tuple[Recall, ...] = ()
    others: tuple[str, ...] = ()
    changes: tuple[Change, ...] = ()


class Acquire(Message, frozen=True):
    """Ask for the right to change or read units. It is answered when it can be granted, or after ``wait_s``.

    A mount repeats a request with the same number until it is granted, so that the request keeps its age: older
    requests go first. ``version``: the mount knows all leases of others that are not newer; 0: none.

    ``parts``: a guest asks to change the whole space, and gets only these units if an upload is in the way. In a
    request to read, it is the one folder or file that the call needs. The right to it ends with the next recall.
    """

    session: SessionId
    incarnation: Incarnation
    lease_epoch: Epoch
    term: int
    request: int
    change: Units = ()
    read: Units = ()
    wait_s: float = LEASE_WAIT_S
    version: int = 0
    seq: Seq = Seq(0)  # as in EVENTS
    parts: Units = ()


class AcquireReply(Message, frozen=True):
    """The granted units with the versions of these rights. None at all: ask again.

    The mount may use them after it has applied all changes up to ``seq``. Units in ``once`` may be read as they are
    committed, for a moment: their holder is still storing changes. ``waits_for`` names the devices that have not
    answered, or that keep a unit which is to be changed. ``taken``: the leases of other mounts after the version of the
    request, up to ``version``. The mount may read everything else, unless that is ``NO_VERSION``. ``changes``: as in
    EVENTS. ``kept``: the names among the request's ``parts`` that another mount has refused to release.
    """

    term: int
    seq: Seq = Seq(0)
    change: Versions = ()
    read: Versions = ()
    once: Units = ()
    waits_for: tuple[str, ...] = ()
    used_bytes: int = 0
    used_inodes: int = 0
    version: int = 0
    taken: tuple[tuple[InodeId, int], ...] = ()
    changes: tuple[Change, ...] = ()
    kept: Units = ()


class Release(Message, frozen=True):
    """Answer recall ``number``, or release units unasked (0). All changes in ``units`` have been committed.

    ``version`` counts only without a recall: it is the newest lease that the mount knows, and newer ones stay.
    ``kept``: parts of the units that the mount goes on holding, because it uses them or cannot commit their changes
    yet. ``rests``: the mount does not read the space any more, so other mounts need not wait for it. ``opened``: all
    open files and folders of the mount. If another mount deletes them, they stay until this one has closed them.
    """

    session: SessionId
    incarnation: Incarnation
    lease_epoch: Epoch
    term: int
    number: int
    version: int
    units: Units
    kept: Units = ()
    rests: bool = False
    opened: Units = ()
