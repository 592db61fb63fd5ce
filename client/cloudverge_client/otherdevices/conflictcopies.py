"""Keeps this mount's version of files that it has changed offline, and that other devices have changed, too.

Both versions have the same inode, and it belongs to the others. So this mount's version is copied to a new file, as its
programs see it. Then, in one journal record, the copy replaces the file in this mount's view, and the operations that
wrote to the old file are taken out. Programs that still write to the file go on with the copy. ``journal/merging`` then
decides its name. A kill loses nothing: before this record the next start does the same again.

Example: Ann (offline) and Bob have both written to report.odt, inode 7. Ann's laptop copies her version to the new
inode 9, and drops her writes to 7. Bob's version keeps inode 7, and inode 9 gets the name of a conflict copy.
"""

import os
import socket
import stat
import time
from collections.abc import Collection, Mapping, Sequence
from contextlib import suppress
from itertools import pairwise
from typing import Final, NamedTuple

import structlog
from msgspec.structs import replace

from cloudverge_client.filedata.interface import FileData
from cloudverge_client.journal.accept import Ledger
from cloudverge_client.journal.amend import Added, revise, uncommitted
from cloudverge_client.journal.merging.outcome import Outcome
from cloudverge_client.journal.merging.ownview import OwnView, is_stand_in
from cloudverge_client.journal.merging.packedrefs import PackedRef, loose_refs
from cloudverge_client.journal.merging.survey import FORKED, MISSING
from cloudverge_client.journal.reconcile import Others, Place, content_changed, contents_met
from cloudverge_client.localdisk import LocalDisk
from cloudverge_client.metadata.database import EXTENTS
from cloudverge_client.metadata.folderpages import FolderPages
from cloudverge_client.metadata.loader import Loader
from cloudverge_client.operations.attributes import Attributes
from cloudverge_client.operations.context import Behaviour
from cloudverge_client.operations.files import Files
from cloudverge_client.operations.holes import next_data
from cloudverge_client.operations.inheritance import inherit_attributes
from cloudverge_client.operations.inodeview import InodeView
from cloudverge_client.operations.leaseguard import LeaseGuard
from cloudverge_client.operations.openfiles import Handles
from cloudverge_client.operations.runner import IDS_AT_ONCE, Runner
from cloudverge_protocol.errors import CloudVergeError, Code, Refused, Unavailable
from cloudverge_protocol.ids import ROOT_INODE, DentryId, InodeId, region_of
from cloudverge_protocol.inodes import Dentry, Inode
from cloudverge_protocol.moments import DELETED, at_moment
from cloudverge_protocol.operations import Create, Link, Rename, Setattr, Setxattr, Write

STEP_BYTES: Final = 1024 * 1024
PACKED_BYTES_MAX: Final = 32 * 1024 * 1024
DEVICE_MAX: Final = 40  # the most bytes of a device's name in the name of a copy
WRITTEN_MEANWHILE: Final = "a program has written to a file that another device has changed"

_log = structlog.get_logger()


class Copy(NamedTuple):
    """A new file with this mount's version of an old one.

    ``fh`` is the handle of the copy, which has no name yet, and ``dentry`` is the id for its name. ``entry`` refers to
    the old file, and ``old`` is that file's row at the time of the copy.
    """

    fh: int
    ino: InodeId
    dentry: DentryId
    entry: Dentry
    old: Inode


def label_now(now_ns: int, device: str = "") -> bytes:
    """The label in the names of this mount's conflict copies: the device and the date."""
    device = "".join(each for each in device or socket.gethostname() if each.isprintable() and each != "/")
    device = device.encode()[:DEVICE_MAX].decode("utf-8", "ignore")
    return f"{device}, {time.strftime('%Y-%m-%d', time.localtime(now_ns / 1e9))}".encode()


def _entry(place: tuple[int, bytes], ino: InodeId) -> Dentry:
    return Dentry(InodeId(place[0]), place[1], ino, stat.S_IFREG, DentryId(0))


class ConflictCopies:
    """Makes the copies. Call ``fork`` before the rows of the changed files are replaced by those of the servers."""

    def __init__(
        self,
        ledger: Ledger,
        runner: Runner,
        view: InodeView,
        guard: LeaseGuard,
        content: FileData,
        handles: Handles,
        loader: Loader,
        disk: LocalDisk,
        pages: FolderPages,
        attributes: Attributes,
        behaviour: Behaviour,
        files: Files,
    ) -> None:
        self._ledger, self._runner, self._view, self._guard = ledger, runner, view, guard
        self._content, self._handles, self._loader, self._disk = content, handles, loader, disk
        self._pages, self._attributes, self._behaviour = pages, attributes, behaviour
        self._files = files

    async def restore(self, others: Others) -> set[int]:
        """The files that others have changed, and whose earlier bytes this mount's uncommitted operations need.

        A start keeps the rows of these files. This method restores nothing itself.
        """
        met = {ino for op in uncommitted(self._ledger, others) for ino in contents_met(op)}
        return self._overlaid(others) | (met & others.contents)

    def _overlaid(self, others: Others) -> set[int]:
        """The files that others have changed, and that have uncommitted bytes of this mount."""
        return Outcome(uncommitted(self._ledger, others), self._ledger.pendings).written & others.contents

    async def fork(self, inos: Collection[int], others: Others, gone: Collection[int]) -> None:
        """Replace these files by copies, and do not write to them any more. Others have deleted those in ``gone``."""
        copies = list[Copy]()
        (names, written), writers = self._names(inos, others), self._handles.open_files()
        try:
            for ino in map(InodeId, sorted(inos)):
                is_needed = names[ino] or writers.get(ino)
                source = await self._source(ino, ino in gone, ino in written, others) if is_needed else None
                if source is not None:
                    await self._copy(ino, source, ino in written, copies)
            for copy in copies:
                self._content.save_locally(copy.ino)
                if not self._content.is_spilled(copy.ino):
                    await self._content.upload(copy.ino)
            # An fsync may have promised that the old file's bytes are durable. So the copies must be, before those
            # bytes are dropped.
            await self._disk.sync()
            await self._ledger.rights.ensure_ids(IDS_AT_ONCE * sum(map(len, names.values())))
            await self._runner.change(self._replace, copies, names, others)
        finally:
            for copy in copies:
                await self._files.release(copy.fh)

    def _names(self, inos: Collection[int], others: Others) -> tuple[dict[int, list[Place]], set[int]]:
        """Returns the names of each of ``inos``, and the set of all files with uncommitted bytes."""
        mine = Outcome(uncommitted(self._ledger, others), self._ledger.pendings)
        view = OwnView(self._ledger.rows, self._ledger.pendings, mine, others)
        view.learn(inos)
        names = {ino: view.names(ino) for ino in inos}
        for ino in mine.written.intersection(inos):
            if not names[ino] and view.has_name(ino):
                names[ino] = [(ROOT_INODE, b"file %d" % ino)]
        return names, mine.written

    async def unpack(self, refs: Collection[PackedRef]) -> None:
        """Write a file for each of these git branches, which ``git gc`` has moved into the one file ``packed-refs``.

        Reconciling would otherwise hide the branches from git (``journal/merging/packedrefs``).
        """
        for packed in {InodeId(ref.packed) for ref in refs}:
            size = self._view.shown(await self._runner.retry(self._view.row, packed)).size
            texts = loose_refs(await self._read(packed, 0, min(size, PACKED_BYTES_MAX), []))
            wanted = {
                ref.place: texts[ref.name] for ref in refs if ref.packed == packed and ref.name in texts
            }
            for (folder, name), text in wanted.items():
                _, new, dentry = await self._runner.change(self._begin, packed)
                fh = self._handles.open_file(new, 0, os.O_RDWR, True)
                try:
                    await self._files.write(fh, 0, text)
                    await self._runner.change(
                        self._link, Link(new, InodeId(folder), name, dentry, self._ledger.clock_ns())
                    )
                finally:
                    await self._files.release(fh)

    def _link(self, op: Link) -> None:
        self._content.save_locally(op.ino)
        with suppress(Refused):  # if the name is taken, the branch has a file already
            self._ledger.accept(op, sources=(op.ino,) if self._content.is_dirty(op.ino) else ())
            self._ledger.merges += 1

    # --- copying -----------------------------------------------------------------------------------------

    async def _source(self, ino: InodeId, is_gone: bool, is_written: bool, others: Others) -> InodeId | None:
        """The inode with the bytes of this mount's version: the file itself, or its state in the trash.

        None if neither.
        """
        node = self._ledger.rows.node(ino)
        if node is not None and node.row is not None:
            has_extents = bool(node.known & EXTENTS) or not node.row.size
            if is_written or (has_extents and not is_stand_in(node.row)):
                return ino
        if is_gone and not self._behaviour.shows_past:
            return None
        source = at_moment(ino, DELETED) if is_gone else ino
        await self._loader.inodes((source,))
        node = self._ledger.rows.node(source)
        if node is None or node.row is None or not node.row.is_file:
            return None
        return source if is_gone or ino not in others.written else None

    async def _copy(self, ino: InodeId, source: InodeId, is_written: bool, copies: list[Copy]) -> None:
        """Copy ``source`` and add the copy to ``copies``.

        The copy is dropped if no byte can be read, and this mount has written none.
        """
        lacking = list[int]()
        await self._ledger.rights.ensure_ids(IDS_AT_ONCE)
        row, new, dentry = await self._runner.change(self._begin, source)
        fh = self._handles.open_file(new, 0, os.O_RDWR, True)
        copies.append(Copy(fh, new, dentry, _entry((row.parent, b""), ino), row))
        await self._runner.change(inherit_attributes, self._ledger, self._view, source, new)
        await self._copy_bytes(source, fh, row.size, lacking)
        if row.size:
            await self._runner.change(self._attributes.truncate, new, row.size, None)
        missing = sum(lacking) + (row.hole_bytes if is_stand_in(row) else 0)
        if missing and missing == row.size and not is_written:
            return await self._files.release(copies.pop().fh)
        if missing:
            await self._runner.change(
                self._ledger.accept, Setxattr(new, MISSING, b"%d" % missing, 0, self._ledger.clock_ns())
            )
        times = Setattr(new, self._ledger.clock_ns(), atime_ns=row.atime_ns, mtime_ns=row.mtime_ns)
        await self._runner.change(self._ledger.accept, times)

    async def _copy_bytes(self, source: InodeId, fh: int, size: int, lacking: list[int]) -> None:
        """Copy all but the holes. Reading those of a large sparse file would take days."""
        at = 0
        while at < size:
            data = await self._read(source, at, min(STEP_BYTES, size - at), lacking)
            start, at = at, at + STEP_BYTES
            if data.strip(b"\0"):
                await self._files.write(fh, start, data)
            elif at < size:
                with suppress(Refused):  # the extents are gone, and the next read counts what is lacking
                    at = await self._runner.retry(next_data, self._ledger, self._content, source, at, size)

    def _begin(self, ino: InodeId) -> tuple[Inode, InodeId, DentryId]:
        """Create the new file, without a name."""
        row = self._view.row(ino)
        self._ledger.quota.check_inode()
        new, dentry = InodeId(self._runner.take_id()), DentryId(self._runner.take_id())
        op = Create(ROOT_INODE, b"", new, DentryId(0), row.mode, row.uid, row.gid, self._ledger.clock_ns())
        self._ledger.accept(op, newborn=new)
        return self._view.shown(row), new, dentry

    async def _read(self, ino: InodeId, offset: int, length: int, lacking: list[int]) -> bytes:
        """Read this mount's version of a file.

        Bytes that others have replaced may be gone from the servers. The length of each such range is added to
        ``lacking``.
        """
        content, end = self._content, offset + length
        try:
            return b"".join(await content.views(ino, offset, length))
        except Unavailable:
            raise
        except CloudVergeError as error:
            if edges := self._edges(ino, offset, end):
                parts = pairwise([offset, *edges, end])
                return b"".join(
                    [await self._read(ino, start, stop - start, lacking) for start, stop in parts]
                )
            _log.error(
                "a conflict copy lacks bytes", inode=ino, offset=offset, length=length, reason=error.message
            )
            lacking.append(length)
            return self._from_spill(ino, offset, end)

    def _from_spill(self, ino: InodeId, start: int, end: int) -> bytes:
        """Read a range from the spill file, with zeroes for what that lacks. The bytes may be those of an earlier save.

        This is the last resort, for example for a guest, who cannot read what it has uploaded but not committed.
        """
        found = bytearray(end - start)
        records = self._ledger.writes.spills.records().get(ino, ())
        for at, data in self._content.spilled_pieces(
            [each for each in records if each.offset < end and start < each.end]
        ):
            low, high = max(at, start), min(at + len(data), end)
            found[low - start : high - start] = data[low - at : high - at]
        return bytes(found)

    def _edges(self, ino: InodeId, start: int, end: int) -> list[int]:
        """Where dirty or uncommitted bytes, or those of one chunk, begin and end in this range."""
        edges = {edge for dirty in self._content.dirty_ranges(ino, start, end) for edge in dirty}
        for op in uncommitted(self._ledger, Others(0)):
            if isinstance(op, Write) and op.ino == ino and op.extents:
                edges |= {op.extents[0].offset, op.extents[-1].end}
        for region in range(region_of(start), region_of(end - 1) + 1):
            for before, after in pairwise(self._ledger.rows.extents(ino, region)):
                if before.chunk != after.chunk:
                    edges |= {before.end, after.offset}
        return sorted(edge for edge in edges if start < edge < end)

    # --- the step that replaces --------------------------------------------------------------------------

    def _replace(self, copies: list[Copy], names: Mapping[int, Sequence[Place]], others: Others) -> None:
        """Give the copies the names of the old files, and drop the operations that wrote to those. Does not suspend."""
        ledger = self._ledger
        states = ((self._view.shown(self._view.row(copy.old.ino)), copy.old) for copy in copies)
        is_same = all((now.size, now.ctime_ns) == (old.size, old.ctime_ns) for now, old in states)
        if not is_same or self._names(names, others)[0] != names:
            raise Unavailable(Code.UNAVAILABLE, WRITTEN_MEANWHILE)
        rows = {copy.ino: self._view.row(copy.ino) for copy in copies}
        moves = [self._move(copy, place) for copy in copies for place in names[copy.entry.ino]]
        added = [
            Added(each)
            for op in moves
            for each in (Link(op.ino, op.parent, op.name, op.dentry, op.now_ns), op)
        ]
        ledger.entries.restate -= names.keys()
        revise(ledger, others, lambda op: op if names.keys().isdisjoint(content_changed(op)) else None, added)
        self._guard.doubt()
        for op in moves:
            row = rows[op.ino] = replace(rows[op.ino], nlink=rows[op.ino].nlink + 1, parent=op.parent)
            self._ledger.rows.put_inode(row)
            self._ledger.rows.drop_orphan(op.ino)
            self._ledger.rows.put_name(Dentry(op.parent, op.new_name, op.ino, stat.S_IFREG, op.dentry))
            self._pages.drop(op.parent)
        unsent = {old: new for old, new in ledger.copies.items() if ledger.holding.meets(new)}
        ledger.copies = unsent | {copy.entry.ino: copy.ino for copy in copies}
        for ino in names:
            ledger.writes.forget_content(InodeId(ino))
        for copy in copies:
            self._handles.move_writers(copy.entry.ino, copy.ino)
        others.touched.inodes.update(names)
        self._view.drop_in_kernel((), [(op.parent, op.new_name) for op in moves])

    def _move(self, copy: Copy, place: Place) -> Rename:
        folder, old = InodeId(place[0]), copy.entry.ino
        return Rename(
            folder, FORKED % copy.ino, folder, place[1], copy.ino, old, 0, False, DentryId(self._runner.take_id()),
            DentryId(0), self._ledger.clock_ns(), trashed=True,
        )  # fmt: skip
