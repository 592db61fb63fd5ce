"""The requests about files on the control socket, and the rows in their answers. Fields are named as the JSON keys.

Paths are relative to the mountpoint. Bytes that are not UTF-8 are escaped as in Python file names.
"""

from collections.abc import Awaitable, Callable, Mapping
from typing import TypedDict, TypeVar

import msgspec

from cloudverge_host.caps import cap
from cloudverge_protocol.errors import Code, ProtocolFault

Request = Mapping[str, object]  # as it has arrived
Answer = Mapping[str, object]
Handler = Callable[[Request], Awaitable[Answer]]


class PathRequest(msgspec.Struct, frozen=True):
    """Also the base of all others. ``mountpoint`` is for messages."""

    path: str = ""
    mountpoint: str = "/"


class HistoryRequest(PathRequest, frozen=True):
    """With ``keep``, the current version can be restored later, too, even if it lasts only for seconds."""

    keep: bool = False


class TrashRequest(PathRequest, frozen=True):
    """``before``: the ``next`` of the previous answer. Each answer but the last has at least ``count`` entries.

    ``until``: the ``seq`` of an earlier answer, whose entries are wanted.
    """

    before: int = 0
    until: int = 0
    count: int = cap(10_000, tiny=3)


class EmptyTrashRequest(PathRequest, frozen=True):
    """``until``: the ``seq`` of the list that the user has confirmed; 0: all that the trash has now."""

    until: int = 0


class StateRequest(PathRequest, frozen=True):
    """``name``: of a state in ``.snapshots``. ``no_time``: why this name is no time."""

    name: str | None = None
    no_time: str = ""


class ListedStateRequest(StateRequest, frozen=True):
    """Asks for the name in a folder's ``.snapshots`` that is ``name``, or shows the folder at the time ``at``."""

    at: float | None = None


class RestoreRequest(StateRequest, frozen=True):
    """The state is ``item``, or ``name`` if ``.snapshots`` has it, or the time ``at``, or what was lost last."""

    item: int | None = None
    at: float | None = None
    to: str | None = None


class UndoRequest(StateRequest, frozen=True):
    """Without ``go``, the steps are only listed."""

    device: str = ""
    since: float | None = None
    go: bool = False


class SnapshotRequest(PathRequest, frozen=True):
    """Without a name, the snapshots are only listed."""

    name: str = ""
    remove: bool = False


class RetentionRequest(PathRequest, frozen=True):
    """Without a policy, nothing changes."""

    policy: str = ""
    dry_run: bool = False


class PurgeRequest(PathRequest, frozen=True):
    """These ``items`` of the trash, or else the whole history of the path.

    Hard links have the same number. ``paths`` tells which of them are meant; without it, all listed ones are.
    """

    items: tuple[int, ...] | None = None
    paths: tuple[str, ...] = ()


class PreviousRequest(PathRequest, frozen=True):
    """``to``: an absolute path that does not exist."""

    to: str = ""


class LimitRequest(PathRequest, frozen=True):
    """The limits to change."""

    limits: dict[str, int] = {}


class Item(TypedDict):
    """An earlier state of a file. ``item`` is its number for a restore."""

    item: int
    at: float
    version: str
    size: int
    user: str
    device: str


class VersionItem(Item):
    """A row of ``cv history --json``."""

    deleted_at: float | None
    is_current: bool
    is_incomplete: bool  # the servers have only a part of this save
    earlier_path: str  # where it was saved; "": at this path
    is_other_file: bool  # than that of the newest version; it only had the same name


class TrashItem(Item):
    """A row of ``cv trash --json``."""

    path: str
    kind: str
    until: float


class HistoryAnswer(TypedDict):
    """The newest version comes first."""

    versions: list[VersionItem]


class TrashAnswer(TypedDict):
    """The newest deleted item of each name, and whether these are all.

    ``next``: asks for older ones; 0: there is no further answer. ``seq``: of the space's last change.
    """

    deleted: list[TrashItem]
    is_complete: bool
    next: int
    seq: int


R = TypeVar("R", bound=PathRequest)


def handler(kind: type[R], method: Callable[[R], Awaitable[Answer]]) -> Handler:
    """Adapts a method to the control socket."""

    async def handle(request: Request) -> Answer:
        try:
            checked = msgspec.convert(request, kind)
        except msgspec.ValidationError as error:
            raise ProtocolFault(Code.BAD_REQUEST, f"the mount cannot read this request: {error}") from None
        return await method(checked)

    return handle
