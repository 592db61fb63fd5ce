"""Messages to the metaserver about earlier states of a space. Inodes have their numbers of the past (``moments``)."""

from typing import Annotated

from msgspec import Meta

from cloudverge_protocol.ids import InodeId, Seq, SessionId, SpaceId
from cloudverge_protocol.inodes import Inode
from cloudverge_protocol.messages.base import Message

PURGED_AT_ONCE = 10_000
PLACES_AT_ONCE = 1_000

Cursor = tuple[InodeId, bytes]  # the last name of a page: its folder, and the name
START: Cursor = InodeId(0), b""


class Moments(Message, frozen=True):
    """The kept moments in which ``ino`` existed. ``before``: the ``next`` of the previous page."""

    space: SpaceId
    ino: InodeId
    before: int = 0


class Moment(Message, frozen=True):
    """One of them, with the inode as it was then.

    ``at_s``: when the last change before it was committed. ``snapshot``: the name that a user gave it for this folder.
    """

    seq: Seq
    at_s: float
    inode: Inode
    snapshot: bytes = b""


class MomentsReply(Message, frozen=True):
    """The newest ones, in the order of time. ``next``: asks for older ones; 0: there are none.

    The first page also has all older moments with a name, so the later pages repeat these.
    """

    moments: tuple[Moment, ...]
    next: int = 0


class Versions(Message, frozen=True):
    """The kept versions of the file or folder ``name`` in ``parent``. It need not exist any more.

    ``restoring``: the caller is restoring, so the server keeps all states of the space for the next minutes.
    ``follows``: also list the versions that the files with this name had under earlier names.
    ``before``: the ``next`` of the previous page. ``state``: an inode in a moment; answer only ``has_other_item``.
    """

    space: SpaceId
    parent: InodeId
    name: bytes
    restoring: bool = False
    follows: bool = False
    before: tuple[int, InodeId] | None = None
    state: InodeId = InodeId(0)


Period = tuple[int, int]  # from one seq until another


class Version(Message, frozen=True):
    """One of them. ``at_s``: when it was committed, by ``user`` on ``device`` (empty: not known any more).

    ``ended_s``: when it was deleted; 0: it was changed, or it is the current one. ``ended_seq``: the seq of that
    deletion, which orders those of one commit. ``is_trashed``: see ``Unlink.trashed``. ``unlinked_ns``: the time of
    the ``Unlink`` on its device, which may have sent it much later; 0: not known. ``period``: for a folder that
    has got another path, when it last had this one. ``is_restored``: a deleted file whose item has a newer inode.

    ``item``: of its name. ``name``: its name in the moment of ``inode``. ``earlier_path``: where it was saved, if that
    is another place; guests get only the name.
    """

    inode: Inode
    at_s: float
    user: str
    device: str
    ended_s: float = 0.0
    ended_seq: int = 0
    is_trashed: bool = False
    unlinked_ns: int = 0
    period: Period | None = None
    is_restored: bool = False
    item: int = 0
    name: bytes = b""
    earlier_path: bytes = b""


class VersionsReply(Message, frozen=True):
    """One page of them, the newest first. ``followed``: the items whose earlier names are included.

    ``next``: asks for older versions; None: there are none. ``has_other_item``: a present name of the inode
    ``Versions.state`` has an item that the inode did not have in that moment. For a guest, it is also true
    if the guest may not see that state, or one of these names.
    """

    versions: tuple[Version, ...]
    followed: tuple[int, ...] = ()
    next: tuple[int, InodeId] | None = None
    has_other_item: bool = False


class Trash(Message, frozen=True):
    """What was deleted, and can be restored. Nothing that was in a deleted folder.

    ``folder``: only what was directly in it; 0: everywhere. ``links``: answer only with ``links``, about the
    deleted folder ``folder``. ``name``: only the entry that the whole trash lists for this name in ``folder``.

    ``before``: only what was deleted before this seq, which is the ``next`` of the previous page; 0: all. With None,
    from clients that read only one page, that page is full unless it is the last one. ``after``: the same for the
    pages of ``links``, which begin with ``START``.

    ``until``: list the entries of this seq that the trash still has, also those that later files hide; 0: of now.
    """

    space: SpaceId
    folder: InodeId = InodeId(0)
    links: bool = False
    name: bytes = b""
    before: int | None = None
    after: Cursor | None = None
    until: int = 0


class Deleted(Message, frozen=True):
    """A file or folder in the trash: its last name, who deleted it, until when it stays, and its item."""

    parent: InodeId
    name: bytes
    inode: Inode
    at_s: float
    until_s: float
    user: str
    device: str
    item: int = 0


class TrashReply(Message, frozen=True):
    """The newest first. ``is_complete``: there are no older ones. ``folders``: their parents with their paths.

    ``links``: the names at any depth of a deleted folder whose files still exist under other names, as parent, name
    and inode, with the numbers of the present. TREE does not show them. ``missing``: how many files of that folder were
    deleted early from the trash. ``names``: how many names this page has looked at for both. ``last``: asks for the
    next page of links; None: there is none.

    ``next``: asks for older entries; 0: there are none. A page can be empty although others follow. ``seq``: of the
    space's last change.
    """

    deleted: tuple[Deleted, ...]
    is_complete: bool
    folders: tuple[tuple[InodeId, bytes], ...] = ()
    links: tuple[tuple[InodeId, bytes, InodeId], ...] = ()
    missing: int = 0
    next: int = 0
    seq: int = 0
    last: Cursor | None = None
    names: int = 0


class ChangedBy(Message, frozen=True):
    """What a device (empty: all) has changed since a time.

    ``exact``: answer with the fields from ``before`` on, in place of ``names`` and ``inodes``.

    That answer has a limit. With ``after``, the answer is a page of ``operations`` instead, from which the client
    learns the same: 0 for the first page, and then the ``last`` of the previous one. With ``places``, the answer has
    only the paths of these inodes.
    """

    space: SpaceId
    device: str
    since_s: float
    exact: bool = False
    after: int | None = None
    places: Annotated[tuple[InodeId, ...], Meta(max_length=PLACES_AT_ONCE)] = ()


class ChangedByReply(Message, frozen=True):
    """``moment``: the number of the last moment before that time, and ``at_s`` its time.

    ``names`` were made, replaced or removed, and ``inodes`` changed, each with the number of the last moment before the
    first of these changes. Files in ``theirs`` were changed later by others. ``places``: the paths of the folders of
    ``names``, and of ``inodes``, as far as they fit.

    ``before``: the changed names, with the inode that each had (0: none). ``states``: an inode, the moment with its
    earlier state (0: none), and whether it was edited. Others have changed the names of ``moved`` later. ``mtimes``: of
    folders; None: as in ``states``. ``caller``: the name of the device that asks.

    ``name_seqs``: for each of ``before``, the seq that changed it. ``spans``: for each of ``states``, the seqs that
    began and ended the earlier state (0: it has not ended). ``blank_logs``: new logs of databases that only undone
    operations have written, if any. ``ended_logs``: the names from which any device has removed another log, with its
    inode (0: others have changed it) and the seq.

    ``operations``: of all devices, each with its seq, in its stored form, and whether it is to be undone. ``last``: the
    seq up to which the page reaches. ``end``: the seq of the space's last change; 0: this is no page. ``moments``:
    in the first page, the seq and number of each moment that can have an earlier state.
    """

    moment: int
    at_s: float
    names: tuple[tuple[InodeId, bytes, int], ...]
    inodes: tuple[tuple[InodeId, int], ...]
    theirs: tuple[InodeId, ...]
    places: tuple[tuple[InodeId, bytes], ...] = ()
    before: tuple[tuple[InodeId, bytes, InodeId], ...] = ()
    states: tuple[tuple[InodeId, int, bool], ...] = ()
    created: tuple[InodeId, ...] = ()
    moved: tuple[InodeId, ...] = ()
    mtimes: tuple[tuple[InodeId, int | None], ...] = ()
    now_s: float = 0.0
    caller: str = ""
    name_seqs: tuple[int, ...] = ()
    spans: tuple[tuple[int, int], ...] = ()
    ended_logs: tuple[tuple[InodeId, bytes, InodeId, int], ...] = ()
    blank_logs: tuple[InodeId, ...] = ()
    operations: tuple[tuple[int, bytes, bool], ...] = ()
    last: int = 0
    end: int = 0
    moments: tuple[tuple[int, int], ...] = ()


class Snapshot(Message, frozen=True):
    """Give the present a name for ``folder``, or with ``remove``, forget this name. Without a name, change nothing."""

    space: SpaceId
    folder: InodeId = InodeId(0)
    name: Annotated[bytes, Meta(max_length=255)] = b""
    remove: bool = False


class Named(Message, frozen=True):
    """A moment with a name."""

    folder: InodeId
    name: bytes
    at_s: float
    user: str


class SnapshotsReply(Message, frozen=True):
    """All moments with a name, the newest first. ``folders``: their folders with their paths.

    ``warning``: as in RetentionReply.
    """

    snapshots: tuple[Named, ...]
    folders: tuple[tuple[InodeId, bytes], ...] = ()
    warning: str = ""


class Retention(Message, frozen=True):
    """Set for how long the space keeps its past, such as ``all=1d,daily=31d,trash=7d``; empty: change nothing.

    Rules that are not named stay. ``default`` sets the policy of the cluster. ``dry_run``: only answer.
    With ``dry_run`` and no policy, each writer may ask, and gets no warning.
    """

    space: SpaceId
    policy: Annotated[str, Meta(max_length=200)] = ""
    dry_run: bool = False


class RetentionReply(Message, frozen=True):
    """The policy of the space, and whether it is that of the cluster.

    ``lost_states`` and ``lost_trash``: how many moments, and how many files and folders in the trash, the change
    deletes. ``warning``: for the user, if the space keeps less than its policy says.
    """

    policy: str
    is_default: bool
    lost_states: int = 0
    lost_trash: int = 0
    warning: str = ""


class Purge(Message, frozen=True):
    """Remove these inodes of the present or of the trash from the past.

    ``snapshots``: also from moments with a name. None, from older clients: only if one of them still exists.
    ``period``: when they had the path that the user has named. If the purge would remove what never had that path,
    it is refused with NOT_EMPTY. ``items``: see ``VersionsReply.followed``; their versions go, too.
    Without ``snapshots``, they tell which hard links in the trash are meant: see ``Deleted.item``. If one of them
    has been restored, the purge is refused with NOT_FOUND.

    ``until``: the seq at which the user confirmed. What was changed or deleted later stays; 0: no such limit.
    ``after``: take only the next part of the files below the inodes: ``START``, and then the ``last`` of the previous
    answer. With None, the request is refused if there are very many.
    ``only_own``: refuse a part with STALE unless ``PurgePreview.is_own`` still holds for it.
    """

    space: SpaceId
    session: SessionId
    inodes: Annotated[tuple[InodeId, ...], Meta(max_length=PURGED_AT_ONCE)]
    snapshots: bool | None = None
    period: Period | None = None
    items: Annotated[tuple[int, ...], Meta(max_length=PURGED_AT_ONCE)] | None = None
    until: int = 0
    after: Cursor | None = None
    only_own: bool = False


class PurgeStep(Message, frozen=True):
    """One part is purged. ``last``: asks for the next part; None: the purge is complete.

    ``names``: how many names the part had. ``total``: in the first answer, how many all parts have.
    """

    last: Cursor | None
    names: int
    total: int = 0


class PurgePreview(Message, frozen=True):
    """The paths that would lose earlier versions, and how many ``more`` there are. ``last``: as in ``PurgeStep``.

    ``is_own``: this part takes from the trash only what the caller's session is known to have deleted.
    """

    paths: tuple[bytes, ...]
    more: int = 0
    last: Cursor | None = None
    is_own: bool = False
