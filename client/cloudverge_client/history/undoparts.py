"""Divides the changes that an undo looks at into parts that fit the memory, and that can be planned one by one.

Suppose that ransomware has encrypted and renamed a million files. What happened to ``a.txt`` has no bearing on
``b.txt``, unless an operation has met both, as ``mv a.txt b.txt`` does. So the names and inodes that operations meet
together form a *group*, and a part has some thousand groups. A sqlite database and its logs count as one name.

Only folders matter to all parts: a file can return only if its folder does. So the first part, the *frame*, has the
groups of all folders in which a name has changed. A small undo has only the frame.

If an editor saves each file by renaming ``save.tmp``, that name would join all these files into one group. But when a
name is free again, and was free before, there is nothing to undo about it, and its next use begins a new group.
"""

from collections import defaultdict
from collections.abc import Iterable, Iterator
from typing import Final, NamedTuple, Protocol

import msgspec
from msgspec.structs import replace

from cloudverge_client.history.undolog import NONE, Changes, Name, UndoLog, changed_names, edited_by
from cloudverge_client.journal.merging.programfiles import LOGS, database_of
from cloudverge_client.pacing import paced
from cloudverge_client.progress import begin_work
from cloudverge_client.scratch import ScratchMap
from cloudverge_host.caps import cap
from cloudverge_protocol.ids import InodeId
from cloudverge_protocol.messages import ChangedBy, ChangedByReply
from cloudverge_protocol.messages.past import PLACES_AT_ONCE
from cloudverge_protocol.operations import Create, Link, Operation, Setattr

PART_GROUPS: Final = cap(2_000, tiny=2)
FRAME: Final = 0  # the number of the frame, and of its first group
BLOCKS_IN_MEMORY: Final = 4  # a block has the operations of one part from one page of the oplog

_decode: Final = msgspec.msgpack.Decoder(Operation).decode


class ChangeSource(Protocol):
    """The part of the metaserver's client that is needed here."""

    async def changed_by(self, request: ChangedBy) -> ChangedByReply: ...


class Logged(NamedTuple):
    """An operation in its stored form."""

    seq: int
    packed: bytes
    is_undone: bool
    group: int


class Groups:
    """Sorts operations into groups. When one operation meets two groups, the later group joins the earlier one."""

    def __init__(self) -> None:
        self.count = 0
        self.folders: set[InodeId] = set()  # the folders in which any operation has changed a name
        # The folders in which an operation to be undone has changed a name.
        self.undone_in: set[InodeId] = set()
        # the group of each inode and name, and whether a name was free before the operations to undo
        self._known = ScratchMap[bytes, tuple[int, bool]]()
        self._joined = ScratchMap[int, int]()

    def add(self, op: Operation, *, is_undone: bool) -> int | None:
        """Add the next operation, and return its group, which may later join another one (see ``root``).

        Returns None if the operation changes nothing that an undo restores.
        """
        names = changed_names(op)
        inos = {edited_by(op), op.ino if isinstance(op, Create) else NONE}.union(*names.values()) - {NONE}
        if not inos:
            return None
        known = {key: self._known.get(key) for key in (*map(_inode_key, inos), *map(_name_key, names))}
        group = self._join(each[0] for each in known.values() if each)
        for key in map(_inode_key, inos):
            if not known[key]:
                self._known[key] = group, False
        for name, (old, new) in names.items():
            key = _name_key(name)
            was_free = is_undone and (known[key] or (0, not old))[1] and not name[1].endswith(LOGS)
            if was_free and not new:
                self._known.pop(key, None)
            else:
                self._known[key] = group, was_free
            self.folders.add(name[0])
            if is_undone:
                self.undone_in.add(name[0])
        return group

    def add_to_frame(self, folder: InodeId) -> None:
        """Join the group of this folder to the frame. Call it for each of ``folders``, after the last operation."""
        if found := self._known.get(_inode_key(folder)):
            self._join((FRAME, found[0]))

    def root(self, group: int) -> int:
        """The group that this one has joined in the end."""
        way = []
        while (earlier := self._joined.get(group)) is not None:
            way.append(group)
            group = earlier
        # Path compression, which shortens the next search.
        self._joined.update((each, group) for each in way[:-1])
        return group

    def _join(self, groups: Iterable[int]) -> int:
        roots = set(map(self.root, set(groups)))
        if not roots:
            self.count += 1
            return self.count
        first = min(roots)
        self._joined.update((each, first) for each in roots - {first})
        return first


class UndoParts:
    """The changes of one undo. After ``read``, ``part`` gives those of the frame and of each part in ``others``.

    ``head`` is the metaserver's first reply without its operations. Each call of ``part`` adds to ``doubtful`` the
    edited inodes that may have become another item, each with whether it was edited under another name (see
    ``_Replay``).
    """

    def __init__(self, meta: ChangeSource, request: ChangedBy) -> None:
        self._meta, self._request = meta, request
        self.head = ChangedByReply()
        # The numbers of all parts except the frame, in the order of their first changes.
        self.others: list[int] = []
        self.groups = Groups()
        self.doubtful: dict[int, bool] = {}
        self._frame = _Replay()
        self._blocks = ScratchMap[int, list[Logged]](BLOCKS_IN_MEMORY)  # by ``_block_key``

    async def read(self) -> None:
        """Read the operations, up to the last one that is committed now."""
        reply = await self._meta.changed_by(self._request)
        self.head = replace(reply, operations=())
        end, pages = reply.end, ScratchMap[int, list[Logged]](BLOCKS_IN_MEMORY)
        first = reply.operations[0][0] if reply.operations else end
        progress = begin_work("reading the changes", 2 * (end - first))
        while True:
            pages[reply.last] = [
                Logged(seq, packed, is_undone, group)
                async for seq, packed, is_undone in paced(reply.operations)
                if seq <= end and (group := self.groups.add(_decode(packed), is_undone=is_undone)) is not None
            ]
            progress.done = reply.last - first
            if reply.last >= end:
                break
            reply = await self._meta.changed_by(replace(self._request, after=reply.last))
        async for folder in paced(self.groups.folders):
            self.groups.add_to_frame(folder)
        with_undone = set[int]()
        for number, (last, page) in enumerate(pages.between()):
            with_undone |= await self._distribute(number, page)
            progress.done = end - first + last - first
        self.others = sorted(with_undone)

    async def _distribute(self, number: int, page: list[Logged]) -> set[int]:
        """Hand the operations of a page to their parts.

        Returns the parts other than the frame that got an operation to undo.
        """
        blocks = defaultdict[int, list[Logged]](list)
        async for each in paced(page):
            if part := self.groups.root(each.group) // PART_GROUPS:
                blocks[part].append(each)
                self._frame.log.add_to_folders(_decode(each.packed), is_undone=each.is_undone)
            else:
                self._frame.add(each)
        self._blocks.update((_block_key(part, number), block) for part, block in blocks.items())
        return {part for part, block in blocks.items() if any(each.is_undone for each in block)}

    async def part(self, number: int) -> Changes:
        """The changes of one part."""
        replay = self._frame
        if number != FRAME:
            replay = _Replay()
            async for each in paced(self._logged_in(number)):
                replay.add(each)
            for folder in self.groups.folders.intersection(replay.log.mtimes):
                del replay.log.mtimes[folder]  # only the frame has seen all their changes
        self.doubtful |= {ino: ino in replay.edited_elsewhere for ino in replay.doubtful}
        if self.groups.count >= PART_GROUPS:
            replay.drop_temporary_names()
        return replay.log.changes(self.head.moments)

    async def places(self, inos: Iterable[InodeId]) -> dict[InodeId, bytes]:
        """The present paths of these inodes, as far as they exist."""
        wanted, found = tuple(set(inos)), dict[InodeId, bytes]()
        for start in range(0, len(wanted), PLACES_AT_ONCE):
            request = replace(self._request, places=wanted[start : start + PLACES_AT_ONCE])
            found.update((await self._meta.changed_by(request)).places)
        return found

    def _logged_in(self, part: int) -> Iterator[Logged]:
        for _, block in self._blocks.between(_block_key(part, 0) - 1, _block_key(part + 1, 0)):
            yield from block


class _Replay:
    """Replays the operations of one part into an ``UndoLog``.

    ``doubtful`` has the inodes that may have become another item after an edit that is undone. That can happen through
    a new hard link, a move to a name that another file has had, or another file at the inode's former name (I39).
    ``edited_elsewhere`` has the inodes that got new contents while they lacked one of their original names.
    """

    def __init__(self) -> None:
        self.log = UndoLog()
        self.doubtful: set[int] = set()
        self.edited_elsewhere: set[int] = set()
        self._lost: dict[int, set[Name]] = {}  # the original names that each inode lacks now
        # The names that are free now, each with the inode that had it last.
        self._free: dict[Name, InodeId] = {}

    def add(self, logged: Logged) -> None:
        op = _decode(logged.packed)
        self.log.add(op, logged.seq, is_undone=logged.is_undone)
        if self._lost.get(edited := edited_by(op)) and not isinstance(op, Setattr):
            self.edited_elsewhere.add(edited)
        for name, (old, new) in changed_names(op).items():
            if old and self.log.before.get(name, old) == old:
                self._lost.setdefault(old, set()).add(name)
            self._lost.get(new, set()).discard(name)
            if not new:
                self._free[name] = old
            elif (last := self._free.pop(name, old)) or isinstance(op, Link):
                self.doubtful.update(
                    ino for ino in (last, new) if ino in self.log.spans and self.log.is_edited(ino)
                )

    def drop_temporary_names(self) -> None:
        """Forget the names that were free before and are free again.

        Another part may have a later use of such a name, whose file this part must leave alone.
        """
        for name in self._free:
            if self.log.before.get(name) == NONE:
                del self.log.before[name]


def _inode_key(ino: int) -> bytes:
    return ino.to_bytes(8, "big")


def _name_key(name: Name) -> bytes:
    return _inode_key(name[0]) + database_of(name)[1]


def _block_key(part: int, page: int) -> int:
    return part << 32 | page
