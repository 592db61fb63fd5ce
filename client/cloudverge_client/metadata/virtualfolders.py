"""Folders that the mount makes up, stored as ordinary rows, so that they are listed and read like all others.

- ``.snapshots`` in each folder: the folder as it was in each snapshot (*moment*) that the metaserver keeps. Where a
  real file or folder has that name, it is called ``.cv-snapshots``.
- ``.Trash-UID`` in the root: the trash, in the form that desktops expect (freedesktop.org). Its folder ``files`` has
  the deleted files, and ``info`` has a text for each, with its path and the time of its deletion.

Their inode numbers have the constant VIRTUAL in the high bits. The low bits are the number of the parent for
``.snapshots``. In the trash, they are small numbers for folders, and numbers from ``_INFO_START`` on for the files in
``info``.

The files and folders in them are versions from the history, which have inode numbers of their own and never change.
Only the lists of the virtual folders are read again, after ``FRESH_S``.
"""

import os
import stat
import time
from collections import Counter
from collections.abc import Awaitable, Callable, Collection, Mapping
from typing import Final, Protocol
from urllib.parse import quote

import trio
from cachetools import LRUCache
from msgspec.structs import replace

from cloudverge_client.metadata.cache import Rows
from cloudverge_client.metadata.changes import Node
from cloudverge_client.metadata.database import LISTED
from cloudverge_client.metadata.momentnames import names_of, short_name
from cloudverge_client.metadata.unlisted import Unlisted
from cloudverge_protocol.ids import NAME_MAX, ROOT_INODE, DentryId, InodeId, SpaceId
from cloudverge_protocol.inodes import Dentry, Inode
from cloudverge_protocol.messages import Deleted, Moment, Moments, MomentsReply, Trash, TrashReply
from cloudverge_protocol.messages.past import Cursor
from cloudverge_protocol.moments import VIRTUAL, VIRTUAL_START, at_moment, present

SNAPSHOTS: Final = b".snapshots"
OTHER_SNAPSHOTS: Final = b".cv-snapshots"
FRESH_S: Final = 2.0
LONG_LIST: Final = 1_000  # entries of the trash
RESTS: Final = 4  # a long list stays fresh for this many times as long as it took to read
FOLDERS_MAX: Final = 10_000
TRASH_NAMES_MAX: Final = 100_000
CHOSEN_MAX: Final = 10_000
TRASH, FILES, INFO, EXPUNGED = (at_moment(number, VIRTUAL) for number in (2, 3, 4, 5))
INFO_SUFFIX: Final = b".trashinfo"
MORE: Final = b"Older files are in the trash, too.txt"
MORE_TEXT: Final = (
    "This folder shows only the files that were deleted last. "
    "cv trash and the trash on the web page list all of them, and both can empty the whole trash."
)
_TRASH_FOLDERS: Final = {b"files": FILES, b"info": INFO, b"expunged": EXPUNGED}
_INFO_START: Final = 1 << 43  # no other inode has such a number
_NS: Final = 10**9


class PastSource(Protocol):
    """The part of the metaserver's client that is needed here."""

    async def moments(self, request: Moments) -> MomentsReply: ...
    async def trash(self, request: Trash) -> TrashReply: ...


def name_of(moment: Moment) -> bytes:
    """The name of a moment: the one that a user chose, or its local time, which sorts and needs no shell quotes."""
    return moment.snapshot or short_name(moment.at_s)


def snapshots_in(parent: int) -> InodeId:
    """The number of the folder ``.snapshots`` in ``parent``."""
    return at_moment(parent, VIRTUAL)


def is_snapshots(ino: int) -> bool:
    """Whether this is a number that ``snapshots_in`` gives."""
    return VIRTUAL_START <= ino < VIRTUAL_START + _INFO_START and not TRASH <= ino <= EXPUNGED


def is_of_file_manager(name: bytes) -> bool:
    """Whether file managers create such a file when they only show a folder.

    Creating another file in the virtual ``.snapshots`` turns it into a real folder. These files must not do that.
    """
    return name.startswith((b".DS_Store", b"._", b".directory")) or name.lower() in (
        b"thumbs.db",
        b"desktop.ini",
    )


def shows_snapshots(inode: Inode) -> bool:
    """Whether an inode, as it is sent to the kernel, is a virtual ``.snapshots``.

    Its number does not tell, because a real folder can be shown with such a number (see ``realsnapshots``).
    """
    return inode.is_dir and inode.target == SNAPSHOTS  # no real folder has a target


class VirtualFolders:
    """Loads the virtual folders.

    ``texts`` has the contents of the files in ``info``, and ``items`` the trash by name.
    """

    def __init__(self, rows: Rows, meta: PastSource, space: SpaceId, owner: tuple[int, int] = (0, 0)) -> None:
        self._rows, self._meta, self._space = rows, meta, space
        self._read_at: dict[int, float] = {}
        self.items: dict[bytes, Deleted] = {}
        self.texts: dict[int, bytes] = {}
        self.unlisted = Unlisted()
        self.info_numbers: dict[bytes, InodeId] = {}
        # (parent, name, time of deletion) -> the name in the trash. A name is given to another file only if a program
        # chooses it (``chosen``).
        self._trash_names: dict[tuple[int, bytes, float], bytes] = {}
        self._copies = Counter[bytes]()  # how many numbered variants of each name were tried
        # Inode -> the name in the trash to which a program has moved it.
        self.chosen: LRUCache[int, bytes] = LRUCache(CHOSEN_MAX)
        self.ask_trash: Callable[[], Awaitable[TrashReply | None]] = lambda: meta.trash(Trash(space))
        self._last = TrashReply()  # the last reply, which is used again if ``ask_trash`` returns None
        self.owner = owner  # uid and gid of the trash

    def is_fresh(self, folder: int) -> bool:
        """Whether this folder's list is too recent to be read again. Files in ``info`` are read with their folder."""
        if folder in self.texts:
            return True
        return trio.current_time() < self._read_at.get(folder, float("-inf")) + FRESH_S

    def outdated(self, *folders: int) -> None:
        """Read these folders again at their next use."""
        for folder in folders:
            self._read_at.pop(folder, None)

    async def load(self, folder: int) -> None:
        """Read what is in this folder. Raises CloudVergeError."""
        if len(self._read_at) > FOLDERS_MAX:
            self._read_at.clear()
        if TRASH <= folder <= EXPUNGED:
            await self._load_trash()
        else:
            await self._load_snapshots(folder)

    async def _load_snapshots(self, folder: int) -> None:
        reply = await self._meta.moments(Moments(self._space, present(folder)))
        is_root = present(folder) == ROOT_INODE
        space = (reply if is_root else await self._meta.moments(Moments(self._space, ROOT_INODE))).moments
        newest_s = max((moment.at_s for moment in reply.moments), default=0.0)
        found = {name: (moment.inode, moment.at_s) for name, moment in names_of(reply.moments, space).items()}
        self._show(folder, present(folder), 0o555, newest_s, found)
        own, above = self._rows.node(folder), self._rows.node(present(folder))
        if own and own.row and above and (parent := above.row):
            # The kernel must let the owner of the parent write here, because a write creates a real ``.snapshots``.
            mode = own.row.mode | parent.mode & stat.S_IWUSR
            self._rows.put_inode(
                replace(
                    own.row,
                    mode=mode,
                    uid=parent.uid,
                    gid=parent.gid,
                    btime_ns=parent.btime_ns,
                    target=SNAPSHOTS,
                )
            )

    async def _load_trash(self) -> None:
        began_at = trio.current_time()
        if fresh := await self.ask_trash():
            self.unlisted.keep_only(fresh.deleted)
        reply = self._last = fresh or self._last
        deleted, folders = reply.deleted, dict(reply.folders)
        keys = {
            (each.parent, each.name, each.at_s): each
            for each in reversed(deleted)
            if each not in self.unlisted
        }
        if len(self._trash_names) > TRASH_NAMES_MAX:
            self._trash_names = {key: name for key, name in self._trash_names.items() if key in keys}
        self._give_chosen_names(keys)
        taken = {MORE, *self._trash_names.values()}
        self.items = {}
        for key, each in keys.items():
            if key not in self._trash_names:
                self._trash_names[key] = self._free_name(each.name, taken)
                taken.add(self._trash_names[key])
            self.items[self._trash_names[key]] = each
        newest_s = deleted[0].at_s if deleted else 0.0
        infos = {}
        for name, each in self.items.items():
            text = _info(path_of(folders, each.parent, each.name), each.at_s)
            infos[name + INFO_SUFFIX] = (self.put_info(name + INFO_SUFFIX, text), each.at_s)
        files = {name: (each.inode, each.at_s) for name, each in self.items.items()}
        if reply.next:
            note = self.put_info(MORE, f"{MORE_TEXT}\n".encode())
            text = _info(os.fsdecode(MORE), newest_s)
            files[MORE], infos[MORE + INFO_SUFFIX] = (
                (note, newest_s),
                (self.put_info(MORE + INFO_SUFFIX, text), newest_s),
            )
        self._show(FILES, TRASH, 0o700, newest_s, files)
        self._show(INFO, TRASH, 0o700, newest_s, infos)
        self._show(EXPUNGED, TRASH, 0o700, newest_s, {})
        below = {name: (self._rows.node(ino), 1.0) for name, ino in _TRASH_FOLDERS.items()}
        rows = {name: (node.row, at_s) for name, (node, at_s) in below.items() if node and node.row}
        self._show(TRASH, ROOT_INODE, 0o700, newest_s, rows)
        # A long list stays fresh for longer, or a program that goes through it would mostly wait for the next one.
        slow_s = max(0.0, RESTS * (trio.current_time() - began_at) - FRESH_S)
        for folder in (TRASH, FILES, INFO, EXPUNGED) if len(deleted) > LONG_LIST else ():
            self._read_at[folder] += slow_s

    def _give_chosen_names(self, listed: Mapping[tuple[InodeId, bytes, float], Deleted]) -> None:
        """List entries under the names to which programs have moved them in the trash.

        A file manager looks for that name when the user undoes the deletion.
        """
        keys = {name: key for key, name in self._trash_names.items()} if self.chosen else {}
        for key, each in listed.items():
            name = None if key in self._trash_names else self.chosen.pop(present(each.inode.ino), None)
            if name and len(name + INFO_SUFFIX) <= NAME_MAX and keys.get(name) not in listed:
                if name in keys:
                    del self._trash_names[keys[name]]
                self._trash_names[key], keys[name] = name, key

    def drop(self, name: bytes, item: Deleted) -> None:
        """Hide an entry of the trash, without reading the list again, which would make emptying the trash slow."""
        self.unlisted.add(item)
        self.items.pop(name, None)
        self._rows.drop_name(FILES, name)
        self._rows.drop_name(INFO, name + INFO_SUFFIX)

    async def links_below(self, folder: int, after: Cursor) -> TrashReply:
        """One page of the hard links in a deleted folder whose files still exist elsewhere.

        The rows of the deleted folder cannot include these names.
        """
        return await self._meta.trash(Trash(self._space, present(folder), links=True, after=after))

    def _free_name(self, name: bytes, taken: Collection[bytes]) -> bytes:
        """An unused name in the trash for ``name``. It is short enough to take the suffix of its ``info`` file."""
        most = NAME_MAX - len(INFO_SUFFIX)
        found = _marked(name, b"", most)
        while found in taken:
            self._copies[name] += 1
            found = _marked(name, b".%d" % (self._copies[name] + 1), most)
        return found

    def put_info(self, name: bytes, text: bytes) -> Inode:
        """The inode of a file in ``info`` with these contents."""
        next_number = at_moment(_INFO_START + len(self.info_numbers), VIRTUAL)
        ino = self.info_numbers.setdefault(name, next_number)
        self.texts[ino] = text
        now_ns = time.time_ns()
        row = Inode(
            ino, stat.S_IFREG | 0o600, *self.owner, 1, len(text), now_ns, now_ns, now_ns, now_ns, parent=INFO
        )
        self._rows.put_inode(row)
        return row

    def _show(
        self, folder: int, parent: int, mode: int, at_s: float, found: Mapping[bytes, tuple[Inode, float]]
    ) -> None:
        """Store ``found`` as the list of a virtual folder. It maps each name to an inode and a time."""
        rows, at_ns, count = self._rows, int(at_s * _NS), len(found)
        known, last_id = {}, 2
        if rows.node(folder) is not None:
            listed = rows.page(folder, 0, 1 << 20)
            known = {name: ino for _, name, ino, _, _, _ in listed}
            last_id = max((dentry for dentry, *_ in listed), default=last_id)
            if known.keys() - found.keys():
                at_ns = time.time_ns()  # so that the kernel reads the list again
        inode = Inode(
            InodeId(folder), stat.S_IFDIR | mode, *self.owner, 2 + count, 0, at_ns, at_ns, at_ns, at_ns,
            parent=InodeId(parent), entries=count,
        )  # fmt: skip
        rows.put_inode(inode)
        rows.mark(folder, LISTED)
        for name in known.keys() - found.keys():
            rows.drop_name(folder, name)
        for name, (row, _) in sorted(found.items(), key=lambda item: item[1][1]):
            if known.get(name) != row.ino:
                if rows.node(row.ino) is None:
                    rows.changes.nodes[row.ino] = Node(row, 0)
                last_id += 1  # listings are in the order of these ids
                rows.put_name(Dentry(inode.ino, name, row.ino, stat.S_IFMT(row.mode), DentryId(last_id)))
        self._read_at[folder] = trio.current_time()


def _marked(name: bytes, mark: bytes, most: int) -> bytes:
    """The name with ``mark`` inserted before its extension, cut to ``most`` bytes between two characters."""
    stem, dot, ending = os.fsdecode(name).partition(".")
    while len(found := os.fsencode(stem) + mark + os.fsencode(dot + ending)) > most:
        stem, ending = (stem[:-1], ending) if len(stem) > len(ending) else (stem, ending[1:])
    return found


def path_of(folders: Mapping[InodeId, bytes], parent: InodeId, name: bytes) -> str:
    """The path of a name, from "/" on. ``folders``: the paths that the metaserver has told."""
    parts = [*folders.get(parent, b"inode-%d" % parent).split(b"/"), name]
    return "/" + os.fsdecode(b"/".join(part for part in parts if part not in (b"", b".", b"..")))


def _info(path: str, at_s: float) -> bytes:
    when = time.strftime("%Y-%m-%dT%H:%M:%S", time.localtime(at_s))
    return f"[Trash Info]\nPath={quote(os.fsencode(path.lstrip('/')))}\nDeletionDate={when}\n".encode()
