"""Messages about leases: which mounts may read and change a space while several of them use it.

A *unit* is the part of a space that one lease covers: a folder with the files in it, or a single file. ``WHOLE_SPACE``
stands for everything. The metaserver cannot send requests to a mount. So each mount always has one EVENTS request open,
and the metaserver answers it when it has something to say.

The metaserver keeps leases in memory. A *term* is the time from one start of this memory to the next. After a restart,
each mount declares what it holds with its first EVENTS of the new term. Messages with an old term change nothing: the
reply then has the new term and nothing else.

Granted leases and recalls have a *version*, a counter that rises with each change of leases. Messages can overtake each
other, and the version tells the newer one.
"""

from typing import Annotated, Final

from msgspec import Meta

from cloudverge_protocol.ids import Epoch, Incarnation, InodeId, Seq, SessionId
from cloudverge_protocol.messages.base import Message

WHOLE_SPACE: Final = InodeId(0)
# A unit with this or a higher number stands for one name in one folder, and is derived from a hash of both.
NAME_UNITS: Final = 1 << 62
# A value for ``AcquireReply.version``. It is lower than any real version.
NO_VERSION: Final = -1
UNITS_MAX: Final = 10_000
# If a recall names up to this many dirty files, the mount uploads them first. With more, it keeps its order.
AWAITED_MAX: Final = 8
LEASE_WAIT_S: Final = 20.0  # the longest time until a request is answered

Units = Annotated[tuple[InodeId, ...], Meta(max_length=UNITS_MAX)]
Versions = Annotated[tuple[tuple[InodeId, int], ...], Meta(max_length=UNITS_MAX)]


class Change(Message, frozen=True):
    """The inodes and names that were changed by the operations with the seqs ``first`` to ``last``, all of one session.

    Inodes that these operations created are left out, because no other mount knows them.
    """

    first: Seq
    last: Seq
    session: SessionId
    inodes: tuple[InodeId, ...]
    names: tuple[tuple[InodeId, bytes], ...]


class Recall(Message, frozen=True):
    """The metaserver wants ``units`` back. The mount must answer with RELEASE, even if it does not have them."""

    number: int  # identifies the recall, and is also its version
    # 1 (LET_READ): stop changing, so that others can read. 2 (GIVE_UP): stop changing and reading. 3 (STOP_READING):
    # stop reading a unit that another mount is about to change.
    kind: int
    units: Units


class Events(Message, frozen=True):
    """Wait for news: recalls with a number above ``version``, a seq above ``seq``, or a change of ``others``.

    ``held`` and ``reads`` count only in the first request of a term. ``held``: the units that the mount may change.
    ``reads``: it trusts its cached copy of the other units, and so needs a recall before they change. ``opened``: its
    open files and folders.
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


class EventsReply(Message, frozen=True):
    """The answer to EVENTS. ``others``: the names of the other devices that use the space.

    ``changes`` cover all operations after the seq of the request, up to ``seq``. They are empty if the metaserver does
    not remember them all. The mount can then fetch the operations with a FEED request.
    """

    term: int
    seq: Seq = Seq(0)
    recalls: tuple[Recall, ...] = ()
    others: tuple[str, ...] = ()
    changes: tuple[Change, ...] = ()


class Acquire(Message, frozen=True):
    """Ask for the right to change or read units. It is answered when it can be granted, or after ``wait_s``.

    A mount repeats a request with the same number in ``request`` until it is granted, so that the request keeps its
    age: older requests go first. ``version``: the mount already knows the leases of other mounts up to this version; 0:
    it knows none.

    A guest always asks for the whole space, and lists in ``parts`` the units that it really needs. If another mount's
    upload is in the way, it gets only these. In a request to read, ``parts`` is the one folder or file that the system
    call needs, and the right to read it ends with the guest's next recall.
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
    """The answer to ACQUIRE. ``change`` and ``read``: the granted units, each with the version of that right.

    If the reply has no units, the mount asks again. It may use the units after it has applied all changes up to
    ``seq``.

    - ``once``: units that the mount may read in their committed state for a short time, without a lease. Their holder
      may still have uncommitted changes.
    - ``waits_for``: the devices that have not answered a recall, or that keep a unit which the mount wants to change.
    - ``taken``: the leases of other mounts after the version of the request, up to ``version``. The mount may read all
      units that no other mount holds, unless ``version`` is ``NO_VERSION``.
    - ``changes``: as in ``EventsReply``.
    - ``kept``: the names among the request's ``parts`` that another mount has refused to release.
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
    """Answer recall ``number``, or release units unasked (0).

    The mount has committed its changes in ``units``, except for doubtful ones, which it reconciles later.

    ``version`` counts only without a recall. It is the version of the newest lease that the mount knows; leases that it
    was granted later are not released. ``kept``: parts of the units that the mount goes on holding, because it uses
    them or cannot commit their changes yet. ``rests``: the mount does not read the space any more, so other mounts need
    not wait for it. ``opened``: all open files and folders of the mount. If another mount deletes them, they stay until
    this one has closed them.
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
