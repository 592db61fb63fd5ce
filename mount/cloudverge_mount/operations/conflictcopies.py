"""Keeps this mount's version of files that it has changed offline, and that other devices have changed, too.

Both versions have the same inode, and it belongs to the others. So this mount's version is copied to a new file, as its
programs see it. Then, in one step, the copy gets its name, the operations that wrote to the old file are taken out, and
programs that still write to the file go on with the copy.
A kill loses nothing: before this step the next start does the same again.
"""

import os
import socket
import stat
import time
from collections.abc import Collection, Mapping
from itertools import pairwise
from typing import Final, NamedTuple

import structlog

from cloudverge_mount.journal.amend import amend, uncommitted
from cloudverge_mount.journal.outbox import entry_of
from cloudverge_mount.journal.reconcile import Others, conflict_name, content_changed, contents_met
from cloudverge_mount.metadata.cache import UNKNOWN
from cloudverge_mount.metadata.knownpaths import KnownPaths
from cloudverge_mount.metadata.workingset import NotLoaded
from cloudverge_mount.operations.attributes import truncate
from cloudverge_mount.operations.context import IDS_AT_ONCE, Core
from cloudverge_mount.operations.files import Files
from cloudverge_mount.operations.inheritance import inherit_attributes
from cloudverge_mount.operations.nameless import must_outlive_name, pin_nameless
from cloudverge_protocol.errors import CloudVergeError, Code, Unavailable
from cloudverge_protocol.ids import ROOT_INODE, DentryId, InodeId, region_of
from cloudverge_protocol.inodes import Dentry, Inode
from cloudverge_protocol.operations import CloneRange, Create, Link, Operation, Rename, Setattr, Unlink

STEP_BYTES: Final = 1024 * 1024
NAMES_MAX: Final = 1000  # tried for one copy
DEVICE_MAX: Final = 40  # bytes
WRITTEN_MEANWHILE: Final = "a program has written to a file that another device has changed"

_log = structlog.get_logger()


class Copy(NamedTuple):
    """``fh``: the open copy, which has no name yet. ``dentry``: for its name. ``entry``: a name of the old file.

    ``old``: the old file as it was copied.
    """

    fh: int
    ino: InodeId
    dentry: DentryId
    entry: Dentry
    old: Inode


def label_now(now_ns: int, device: str = "") -> bytes:
    """What tells this mount's versions apart: the device and the date."""
    device = "".join(each for each in device or socket.gethostname() if each.isprintable() and each != "/")
    device = device.encode()[:DEVICE_MAX].decode("utf-8", "ignore")
    return f"{device}, {time.strftime('%Y-%m-%d', time.localtime(now_ns / 1e9))}".encode()


def _entry(place: tuple[int, bytes], ino: InodeId) -> Dentry:
    return Dentry(InodeId(place[0]), place[1], ino, stat.S_IFREG, DentryId(0))


class ConflictCopies:
    """``make`` runs before the rows of the changed files are loaded again."""

    def __init__(self, core: Core, files: Files) -> None:
        self._core, self._files = core, files
        self._places: dict[int, Dentry] = {}  # after a start: names of files, as this mount knew them

    async def restore(self, others: Others) -> set[int]:
        """After a start: find the files whose bytes this mount needs as they were before others changed them.

        Their rows must stay as they are.
        """
        core, written = self._core, self._overlaid(others)
        met = {ino for op in uncommitted(core.ledger, others) for ino in contents_met(op)}
        needed = written | (met & others.contents)
        if not needed:
            return needed
        self._places = self._last_places(written, others)
        await core.loader.inodes([ino for ino in needed if core.rows.node(ino) is None])
        for ino in written:
            node = core.rows.node(ino)
            if node is None or node.row is None:  # deleted, and the local database is new
                now_ns, mode = core.clock_ns(), stat.S_IFREG | 0o600
                core.rows.put_inode(
                    Inode(InodeId(ino), mode, 0, 0, 1, 0, now_ns, now_ns, now_ns, now_ns, parent=ROOT_INODE)
                )
        return needed

    def _last_places(self, inos: set[int], others: Others) -> dict[int, Dentry]:
        """A name of each inode, from the local database and the uncommitted operations."""
        core = self._core
        names = KnownPaths(core.rows, map(InodeId, inos))
        places = {ino: entry for ino in inos if (entry := names.entry(ino)) is not None}
        for ino in others.removed.keys() & inos - places.keys():
            places[ino] = _entry(others.removed[ino], InodeId(ino))
        for op in uncommitted(self._core.ledger, others):
            if isinstance(op, Rename | Link) and op.ino in inos:
                place = (op.new_parent, op.new_name) if isinstance(op, Rename) else (op.parent, op.name)
                places[op.ino] = _entry(place, op.ino)
            elif isinstance(op, Unlink) and op.ino in inos:
                places.pop(op.ino, None)
        return places

    # --- which files -------------------------------------------------------------------------------------

    def _overlaid(self, others: Others) -> set[int]:
        """The files that others have changed, and that have uncommitted bytes of this mount."""
        own = {ino for ino in self._core.pendings if self._core.content.is_dirty(InodeId(ino))}
        for op in uncommitted(self._core.ledger, others):
            own.update(content_changed(op))
        return own & others.contents

    def check(self, others: Others) -> None:
        """Raise Unavailable if a program has written to such a file since ``make``.

        That can happen if the servers are away again, because programs then write without a lease.
        """
        if self._overlaid(others):
            raise Unavailable(Code.UNAVAILABLE, WRITTEN_MEANWHILE)

    def _cloned(self, others: Others) -> set[int]:
        """The files of this mount that share bytes with such a file, which the metaserver would find too late."""
        changed, cloned = set(others.contents), set[int]()
        for op in uncommitted(self._core.ledger, others):
            if isinstance(op, CloneRange) and op.src in changed and op.dst not in changed:
                changed.add(op.dst)
                cloned.add(op.dst)
        return cloned

    async def make(self, others: Others, label: bytes) -> dict[int, bytes]:
        """Copy what this mount has written to files that others have changed, and do not write to them any more.

        Returns the copies, with the names that they should get if those are free.
        """
        overlaid = self._overlaid(others)
        written = overlaid | self._cloned(others)
        if not written:
            return {}
        names = KnownPaths(self._core.rows, map(InodeId, written))
        copies: list[Copy] = []
        try:
            for ino in written:
                place = self._places.get(ino) if ino in overlaid else None
                entry = place or await self._name_of(ino, names)
                if entry is not None:
                    copies.append(await self._copy(InodeId(ino), entry))
            await self._core.change(self._replace, copies, written, others, label)
        finally:
            for copy in copies:
                await self._files.release(copy.fh)
        self._places.clear()
        return {copy.ino: copy.entry.name for copy in copies}

    async def _name_of(self, ino: int, names: KnownPaths) -> Dentry | None:
        """A name of this file. None: this mount has deleted it."""
        core = self._core
        if core.rows.node(ino) is None:
            await core.loader.inodes((ino,))
        node = core.rows.node(ino)
        if node is None or node.row is None or not node.row.nlink:
            return None
        entry = self._valid(names.entry(ino))
        if entry is not None:
            return entry
        await core.loader.load(NotLoaded(folder=node.row.parent or ROOT_INODE))
        entry = self._valid(KnownPaths(core.rows, (InodeId(ino),)).entry(ino))
        return entry or _entry((ROOT_INODE, b"file %d" % ino), InodeId(ino))

    def _valid(self, entry: Dentry | None) -> Dentry | None:
        """This name, if the file still has it."""
        there = None if entry is None else self._core.rows.name(entry.parent, entry.name)
        return there if isinstance(there, Dentry) and entry is not None and there.ino == entry.ino else None

    # --- copying -----------------------------------------------------------------------------------------

    async def _copy(self, ino: InodeId, entry: Dentry) -> Copy:
        core = self._core
        await core.rights.ensure_ids(IDS_AT_ONCE)
        row, new, dentry = await core.change(self._begin, ino)
        fh = core.handles.open_file(new, 0, os.O_RDWR, True)
        try:
            await core.change(inherit_attributes, core, ino, new)
            for at in range(0, row.size, STEP_BYTES):
                data = await self._read(ino, at, min(STEP_BYTES, row.size - at))
                if data.strip(b"\0"):
                    await self._files.write(fh, at, data)
            if row.size:
                await core.change(truncate, core, new, row.size, None)
        except BaseException:
            await self._files.release(fh)
            raise
        return Copy(fh, new, dentry, entry, row)

    def _begin(self, ino: InodeId) -> tuple[Inode, InodeId, DentryId]:
        """Create the new file, without a name."""
        core = self._core
        row = core.row(ino)
        core.ledger.quota.check_inode()
        new, dentry = InodeId(core.take_id()), DentryId(core.take_id())
        op = Create(ROOT_INODE, b"", new, DentryId(0), row.mode, row.uid, row.gid, core.clock_ns())
        core.ledger.accept(op, newborn=new)
        return core.shown(row), new, dentry

    async def _read(self, ino: InodeId, offset: int, length: int) -> bytes:
        """The bytes of this mount's version. Those that others have replaced may not exist any more."""
        content, end = self._core.content, offset + length
        try:
            return b"".join(await content.views(ino, offset, length))
        except Unavailable:
            raise
        except CloudVergeError as error:
            if edges := self._edges(ino, offset, end):
                parts = pairwise([offset, *edges, end])
                return b"".join([await self._read(ino, start, stop - start) for start, stop in parts])
            _log.error(
                "a conflict copy lacks bytes", inode=ino, offset=offset, length=length, reason=error.message
            )
            return bytes(length)

    def _edges(self, ino: InodeId, start: int, end: int) -> list[int]:
        """Where dirty bytes, or those of one chunk, begin and end in this range."""
        edges = {edge for dirty in self._core.content.dirty_ranges(ino, start, end) for edge in dirty}
        for region in range(region_of(start), region_of(end - 1) + 1):
            for before, after in pairwise(self._core.rows.extents(ino, region)):
                if before.chunk != after.chunk:
                    edges |= {before.end, after.offset}
        return sorted(edge for edge in edges if start < edge < end)

    # --- the step that replaces --------------------------------------------------------------------------

    def _replace(self, copies: list[Copy], written: Collection[int], others: Others, label: bytes) -> None:
        """Name the copies, and take out the operations that wrote to the old files. Does not suspend."""
        core = self._core
        for copy in copies:
            now = core.shown(core.row(copy.old.ino))
            if (now.size, now.ctime_ns) != (copy.old.size, copy.old.ctime_ns):
                raise Unavailable(Code.UNAVAILABLE, WRITTEN_MEANWHILE)
        taken = set[tuple[int, bytes]]()
        places = [self._free_name(copy.entry, label, taken) for copy in copies]
        for copy, (parent, name) in zip(copies, places, strict=True):
            now_ns, old = core.clock_ns(), copy.entry
            if old.ino not in others.contents:  # a file of this mount alone, whose name the copy gets
                keep = must_outlive_name(core, old.ino)
                core.ledger.accept(Unlink(old.parent, old.name, old.ino, keep, now_ns))
                pin_nameless(core, old.ino)
            core.content.save_locally(copy.ino)
            core.ledger.accept(Setattr(copy.ino, now_ns, mtime_ns=copy.old.mtime_ns))
            sources = (copy.ino,) if core.content.is_dirty(copy.ino) else ()
            core.ledger.accept(Link(copy.ino, InodeId(parent), name, copy.dentry, now_ns), sources=sources)
            core.handles.move_writers(old.ino, copy.ino)
        self._take_out(written, others)

    def _free_name(self, entry: Dentry, label: bytes, taken: set[tuple[int, bytes]]) -> tuple[int, bytes]:
        """A conflict name beside ``entry``, or in the top folder if the folder is gone since a start."""
        folder = self._core.rows.node(entry.parent)
        if folder is None:
            raise NotLoaded(inode=entry.parent)
        parent = ROOT_INODE if folder.row is None else entry.parent
        for number in range(1, NAMES_MAX):
            place = parent, conflict_name(entry.name, label, number)
            there = self._core.rows.name(*place)
            if there is UNKNOWN:
                raise NotLoaded(name=place)
            if there is None and place not in taken:
                break
        taken.add(place)
        return place

    def _take_out(self, written: Collection[int], others: Others) -> None:
        ledger = self._core.ledger
        entries: Mapping[tuple[int, int], Operation | None] = {
            (item.incarnation, item.number): None
            for item in ledger.outbox
            if not others.is_committed(item) and any(i in written for i in content_changed(entry_of(item).op))
        }
        held: Mapping[int, Operation | None] = {
            one.hold: None
            for one in ledger.holding.held.values()
            if any(ino in written for ino in content_changed(one.op))
        }
        amend(ledger, entries, held)
        for ino in written:
            ledger.entries.restate.discard(ino)
            ledger.writes.forget_content(InodeId(ino))
