"""Reads and writes replicas in the data folders of chunkservers, without these servers."""

import os
import sys
from array import array
from collections.abc import Iterable, Sequence
from contextlib import suppress
from itertools import combinations
from pathlib import Path
from typing import Final

import msgspec

from cloudverge_chunkserver import redo
from cloudverge_chunkserver.blockchecks import (
    Span,
    bad_in_span,
    plan_read,
    read_blocks,
    unused_in,
    without_unused,
)
from cloudverge_chunkserver.chunks import OpenChunk, SealedChunk
from cloudverge_chunkserver.datafolder import Membership
from cloudverge_chunkserver.disk import Part
from cloudverge_chunkserver.posixdisk import FOLDERS, PosixDisk
from cloudverge_chunkserver.recovery import recover
from cloudverge_host import strictpath
from cloudverge_host.files import read_optional, sync_path, write_atomically
from cloudverge_host.serverfolder import MEMBERSHIP
from cloudverge_offsite.comparing import digest_like
from cloudverge_offsite.contents import Parts
from cloudverge_offsite.identities import Identify
from cloudverge_protocol.checksum import piece_crcs
from cloudverge_protocol.digests import differ
from cloudverge_protocol.errors import Code, Refused
from cloudverge_protocol.ids import BLOCK_BYTES, PAGE_BYTES, ChunkId
from cloudverge_protocol.messages import Digest
from cloudverge_protocol.ranges import Range, Ranges, merged, windows, without
from cloudverge_protocol.sidecar import (
    Header,
    SidecarDamaged,
    Table,
    encode_table,
    merged_ranges,
    parse_log,
    parse_table,
)

READ_BYTES: Final = 1024 * 1024
# The folder, inside a data folder, to which a restore moves replicas whose contents differ from the backup's. Each
# restore makes a subfolder there, with the layout of a data folder.
REPLACED: Final = "replaced"


class Replica:
    """The files of a chunk in one data folder. Only ``move_to`` changes anything there.

    ``held``: the chunk as its checksum file describes it; None if that file is missing or damaged.
    """

    def __init__(self, folder: Path, chunk: int) -> None:
        self._stem = folder / "chunks" / f"{chunk % FOLDERS:02x}" / f"{chunk:016x}"
        self.exists = strictpath.exists(self._path(Part.DATA))
        self.held: SealedChunk | OpenChunk | None = None
        self._redone: list[redo.Written] = []
        try:
            if not self.exists:
                return
            if (table := read_optional(self._path(Part.TABLE))) is not None:
                self.held = SealedChunk(parse_table(table))
            elif (sidecar := read_optional(self._path(Part.LOG))) is not None:
                self._redone = list(redo.parse(_readable_part(self._path(Part.REDO))))
                log = parse_log(redo.overlay(self._redone, Part.LOG, 0, sys.maxsize, sidecar))
                self.held = OpenChunk.recovered(
                    log, recover(log, self._path(Part.DATA).stat().st_size, self._bytes)
                )
        except SidecarDamaged, OSError:
            return
        if self.held is not None and self.held.header.chunk != chunk:
            self.held = None

    def _path(self, part: Part) -> Path:
        return self._stem.with_suffix(f".{part}")

    def _bytes(self, offset: int, size: int) -> memoryview:
        try:
            with self._path(Part.DATA).open("rb", buffering=0) as file:
                return redo.overlay(
                    self._redone, Part.DATA, offset, size, os.pread(file.fileno(), size, offset)
                )
        except OSError:  # an empty result makes the blocks count as damaged
            return memoryview(b"")

    def read(self, ranges: Ranges) -> Parts:
        """The good blocks around these ranges, without the bytes that were cleaned."""
        if self.held is None:
            return
        view = self.held.view()
        for window in windows(ranges, READ_BYTES):
            span = plan_read(view, window[0][0], window[-1][1] - window[0][0])
            data = without_unused(view, span, read_blocks(self._bytes, span))
            bad = [
                (block * BLOCK_BYTES, (block + 1) * BLOCK_BYTES) for block in bad_in_span(view, span, data)
            ]
            for start, end in without([(span.start, sum(span))], merged([*bad, *unused_in(view, span)])):
                yield start, data[start - span.start : end - span.start]

    def digest(self, expected: Digest) -> Digest | None:
        """The replica's digest, for a comparison with ``expected``; None if the replica has no checksums."""
        if self.held is None:
            return None
        view = self.held.view()
        return digest_like(
            expected,
            self.held.header.space,
            view,
            lambda span: without_unused(view, span, self._bytes(*span)),
        )

    def move_to(self, folder: Path) -> None:
        """Move its files to another data folder on the same disk. At any moment, one of the two has all of them."""
        place = folder / "chunks" / self._stem.parent.name
        # ``_data_folders`` recognizes a data folder by ``chunks/00``.
        for needed in (place.with_name("00"), place):
            needed.mkdir(mode=0o700, parents=True, exist_ok=True)
        sidecars = [
            path for part in (Part.TABLE, Part.LOG, Part.REDO) if strictpath.exists(path := self._path(part))
        ]
        for path in sidecars:
            is_redo = path == self._path(Part.REDO)
            write_atomically(place / path.name, _readable_part(path) if is_redo else path.read_bytes())
        self._path(Part.DATA).rename(place / self._path(Part.DATA).name)
        for each in (place, *place.parents[:4]):
            sync_path(each)
        for path in sidecars:
            path.unlink()

    def lacks(self, ranges: Ranges) -> list[Range]:
        """The part of these ranges that cannot be read."""
        return without(ranges, merged((start, start + len(data)) for start, data in self.read(ranges)))

    def claims(self, ranges: Ranges) -> bool:
        """Whether the replica has these ranges according to its checksum file. This does not verify the bytes."""
        if self.held is None or self.held.length < ranges[-1][1]:
            return False
        return not any(unused_in(self.held.view(), Span(start, end - start)) for start, end in ranges)


class DiskContents:
    """A ``Source`` that reads from storage disks. Raises Refused if a path has no data folder of this cluster."""

    def __init__(self, paths: Iterable[Path], cluster: str, identify: Identify) -> None:
        self.faults: list[str] = []
        self._identify = identify
        self._folders = [folder for path in paths for folder in _data_folders(path, cluster)]

    def read(self, chunk: int, ranges: Ranges) -> Parts:
        for replica in self._replicas_of(chunk):
            found = []
            for start, data in replica.read(ranges) if ranges else ():
                found.append((start, start + len(data)))
                yield start, data
            ranges = without(ranges, merged(found))

    def _replicas_of(self, chunk: int) -> list[Replica]:
        """The replicas of a chunk that do not contradict its digest.

        The list is empty if they contradict each other.
        """
        identity, agreeing = self._identify(chunk), dict[Replica, Digest]()
        for folder in self._folders if identity else ():
            assert identity is not None
            if (found := (replica := Replica(folder, chunk)).digest(identity.digest)) is None:
                continue
            if differ(identity.digest, found):
                self.faults.append(
                    f"{folder} has other contents under the id of chunk {chunk:016x}, which are not used"
                )
            else:
                agreeing[replica] = found
        if any(differ(*pair) for pair in combinations(agreeing.values(), 2)):
            self.faults.append(
                f"the disks have different contents for chunk {chunk:016x}: to get each version, export with one "
                "storage server's folder at a time"
            )
            return []
        return list(agreeing)


def _data_folders(path: Path, cluster: str) -> list[Path]:
    """The data folders of this cluster at ``path``, or up to two levels below it.

    So ``path`` can also be the folder of a cluster, of a storage node or of a disk.
    """
    places = (path, *(each for depth in ("*", "*/*") for each in sorted(strictpath.glob(path, depth))))
    found = [
        place
        for place in places
        if os.path.isdir(place / "chunks" / "00") and REPLACED not in place.relative_to(path).parts
    ]
    if not found:
        raise Refused(
            Code.NOT_FOUND, f"there is no data of a storage server in {path}, or you may not read it"
        )
    own = [folder for folder in found if _cluster_of(folder) in (cluster, "")]
    # Another cluster's chunks have the same ids, but other bytes.
    if not own:
        raise Refused(
            Code.INVALID, f"{path} belongs to another cluster than this backup: name the right disks"
        )
    return own


def _cluster_of(folder: Path) -> str:
    try:
        return msgspec.json.decode(read_optional(folder / MEMBERSHIP) or b"", type=Membership).cluster
    except msgspec.DecodeError:
        return ""


def write_replicas(disks: Sequence[PosixDisk], header: Header, length: int, parts: Parts) -> list[Range]:
    """Make these bytes a sealed replica on each disk; returns their ranges. All other bytes count as cleaned.

    The steps are those of a chunkserver that fetches a chunk, so a chunkserver can recover from a crash between them.
    """
    chunk, written = ChunkId(header.chunk), list[Range]()
    for disk in disks:
        disk.remove(chunk, Part.FETCHED)
        disk.write(chunk, Part.FETCHED, 0, b"")
        disk.truncate(chunk, Part.FETCHED, length)
    for start, data in parts:
        data = data[: max(0, length - start)]
        written.append((start, start + len(data)))
        for disk in disks:
            disk.write(chunk, Part.FETCHED, start, data)
    crcs, written = array("I"), merged(written)
    for start in range(0, length, READ_BYTES):
        crcs.extend(piece_crcs(disks[0].read(chunk, Part.FETCHED, start, READ_BYTES), start))
    table = encode_table(Table(header, length, crcs, merged_ranges(without([(0, length)], written))))
    for disk in disks:
        disk.sync(chunk, Part.FETCHED)
        disk.rename(chunk, Part.FETCHED, Part.DATA)
        disk.publish(chunk, Part.TABLE, table)
        disk.remove(chunk, Part.LOG)
    return written


def _readable_part(path: Path) -> bytes:
    """The contents of a file up to its first bad sector. The result is empty if the file is missing."""
    pages = []
    with suppress(OSError), path.open("rb", buffering=0) as file:
        while page := file.read(PAGE_BYTES):
            pages.append(page)
    return b"".join(pages)
