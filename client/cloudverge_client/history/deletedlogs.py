"""Decides which deleted logs belong to a database.

The trash has two kinds of them. A log that was deleted with its database has a part of the rows, or the pages that
take back half of a transaction. A log that its program has deleted is outdated, and sqlite would still apply it.
"""

from collections.abc import Sequence
from itertools import product
from math import inf
from typing import Final, Protocol

from cloudverge_client.history.trashpages import TrashPages
from cloudverge_client.journal.merging.programfiles import INDEX, LOGS, database_of, logs_of
from cloudverge_protocol.ids import ROOT_INODE, InodeId, SpaceId
from cloudverge_protocol.inodes import Inode
from cloudverge_protocol.messages import Trash, TrashReply, Version, Versions, VersionsReply
from cloudverge_protocol.moments import moment_of, present

FINISH_S: Final = 60.0  # a program deletes its log within this time after it has changed the database
SEARCHED_MAX: Final = 5  # files of one restore; further ones get only logs that the trash lists


class LogSource(Protocol):
    """The part of the metaserver's client that is needed here."""

    async def versions(self, request: Versions) -> VersionsReply: ...
    async def trash(self, request: Trash) -> TrashReply: ...


def belongs(log: Version, database: Version, history: Sequence[Version], *, is_named: bool = False) -> bool:
    """Whether a version of a log fits one of a database. Pure.

    ``history``: all versions of the database's name. ``is_named``: the user has asked for just this log.
    """
    last_s = log.ended_s or log.at_s  # a log that lived for less than a minute is only in a moment
    if last_s < database.at_s or present(_owner(log, history).inode.ino) != present(database.inode.ino):
        return False
    if any(_is_between(each, database, last_s) for each in history):
        return False
    if log.inode.mtime_ns > database.inode.ctime_ns or 0 < database.ended_seq < log.ended_seq:
        return True  # it has newer rows, or has outlived the database
    is_by_user = log.is_trashed or _was_left_behind(log, database)  # earlier releases do not tell
    if not is_by_user or log.ended_seq <= database.inode.version:
        return False
    # The user has deleted it: with the database, by mistake, or after copying another database over this one.
    return database.ended_s - log.ended_s <= log.ended_s - database.at_s if database.ended_s else is_named


def _was_left_behind(log: Version, database: Version) -> bool:
    """Whether the log was deleted long after the last change of the database.

    Both clocks must say so: on the device, a slow fsync can lie between the two, and on the server a time offline.
    """
    on_device_s = (log.unlinked_ns - database.inode.ctime_ns) / 1e9 if log.unlinked_ns else inf
    return min(on_device_s, log.ended_s - database.at_s) > FINISH_S


def _is_between(other: Version, database: Version, until_s: float) -> bool:
    """Whether the database had changed to this other version by then."""
    is_later = (
        present(other.inode.ino) == present(database.inode.ino)
        and other.inode.version > database.inode.version
    )
    return is_later and other.at_s <= until_s and not _like(database.inode, [other])


def _owner(log: Version, history: Sequence[Version]) -> Version:
    """The last version of the file that had the database's name when the log was written."""
    last = [each for each in history if each.ended_s or not moment_of(each.inode.ino)] or history
    later = [each for each in last if (each.ended_s or inf) >= log.at_s]
    return later[-1] if later else last[0]


class DeletedLogs:
    """For one restore. ``root``: the number of this mount's root for the members."""

    def __init__(self, meta: LogSource, space: SpaceId, root: int) -> None:
        self._meta, self._space, self._root = meta, space, root
        self._searched = 0
        self._trash: dict[InodeId, set[bytes]] = {}  # the names of logs in each folder

    async def of(self, database: Inode, name: bytes) -> dict[bytes, Inode]:
        """The logs of a deleted database that had this name, by the ends of their names."""
        folder, found = self._folder_of(database), dict[bytes, Inode]()
        self._searched += 1
        if self._searched > SEARCHED_MAX and not await self._has_listed_log(folder, name):
            return found
        logs = [
            (log_name.removeprefix(name), log)
            for _, log_name in logs_of((folder, name))
            if not log_name.endswith(INDEX)
            for log in await self._versions(folder, log_name)
            if moment_of(log.inode.ino)
        ]
        history = await self._versions(folder, name) if logs else ()
        own = next((each for each in history if each.inode.ino == database.ino), None)
        for end, log in logs:
            if own is not None and belongs(log, own, history):
                found.setdefault(end, log.inode)
        return found

    async def is_outdated(self, log: Inode, name: bytes, database: Inode, *, is_named: bool = False) -> bool:
        """Whether a log of the past does not fit a database. One of the two can be back already."""
        if name.endswith(INDEX):
            return False
        folder = self._folder_of(log if moment_of(log.ino) else database)
        versions = _like(log, await self._versions(folder, name))
        earlier = [each for each in versions if each.ended_s or moment_of(log.ino)]
        if not earlier:
            return False  # it was never deleted, or had another name
        history = await self._versions(*database_of((folder, name)))
        pairs = product(earlier, _like(database, history))
        return not any(belongs(*pair, history, is_named=is_named) for pair in pairs)

    def _folder_of(self, inode: Inode) -> InodeId:
        folder = present(inode.parent)
        return ROOT_INODE if folder == self._root else folder

    async def _versions(self, folder: int, name: bytes) -> tuple[Version, ...]:
        return (await self._meta.versions(Versions(self._space, InodeId(folder), name))).versions

    async def _has_listed_log(self, folder: InodeId, name: bytes) -> bool:
        if folder not in self._trash:
            pages = TrashPages(self._meta, Trash(self._space, folder))
            names = (each.deleted.name async for page in pages for each in page)
            self._trash[folder] = {each async for each in names if each.endswith(LOGS)}
        return any(log in self._trash[folder] for _, log in logs_of((folder, name)))


def _like(inode: Inode, versions: Sequence[Version]) -> list[Version]:
    """A restored file is a new one with the size and mtime of its source."""
    return [
        each for each in versions if (each.inode.size, each.inode.mtime_ns) == (inode.size, inode.mtime_ns)
    ]
