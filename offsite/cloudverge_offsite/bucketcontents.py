"""Reads bytes of chunks from the cluster's buckets, without a gateway. This changes nothing there."""

import asyncio
from collections.abc import Iterable, Sequence
from pathlib import Path
from typing import NamedTuple

from cloudverge_chunkserver.blockchecks import unused_in
from cloudverge_chunkserver.gateway.bucket import Bucket
from cloudverge_chunkserver.gateway.objectformat import StoredChunk
from cloudverge_chunkserver.gateway.s3 import open_store
from cloudverge_host import strictpath
from cloudverge_host.serverfolder import read_bucket_file
from cloudverge_offsite.comparing import Image, proves
from cloudverge_offsite.contents import Parts, Source
from cloudverge_offsite.identities import Identify
from cloudverge_protocol.digests import differ
from cloudverge_protocol.errors import Code, Refused, Unavailable
from cloudverge_protocol.ids import BLOCK_BYTES, ChunkId
from cloudverge_protocol.messages import Digest
from cloudverge_protocol.ranges import Range, Ranges, merged, windows, without
from cloudverge_protocol.sidecar import SidecarDamaged

READ_BYTES = 4 * 1024 * 1024


class Held(NamedTuple):
    """An object in a bucket that has all needed bytes of its chunk."""

    bucket: str
    size_bytes: int


class _Found(NamedTuple):
    stored: StoredChunk
    parts: list[tuple[int, memoryview]]
    is_proven: bool  # the chunk's digest proves that the bytes are right


class _OtherContents(Exception):
    pass


def bucket_files(*folders: Path) -> list[Path]:
    """The files with the addresses and keys of buckets, in these folders of backups or clusters."""
    return [path for folder in folders for path in sorted(strictpath.glob(folder, "secrets/bucket-*.json"))]


class BucketContents:
    """A ``Source`` that reads from buckets. A bucket that fails is not asked again.

    ``files`` are those of ``bucket_files``. If several describe the same bucket, the last one is used.
    """

    def __init__(self, files: Iterable[Path], cluster: str, identify: Identify) -> None:
        self.faults: list[str] = []
        self._identify = identify
        known = {}
        for path in files:
            access = read_bucket_file(path, is_private=False)
            if access.cluster != cluster:
                raise Refused(
                    Code.INVALID, f"{path} belongs to another cluster than this backup: name the right one"
                )
            known[access.name, access.key] = access
        self._buckets = [Bucket(access, open_store(access)) for access in known.values()]
        self._away = set[Bucket]()

    def read(self, chunk: int, ranges: Ranges) -> Parts:
        for bucket in self._buckets:
            found = self._read(bucket, chunk, ranges)
            parts = found.parts if found else []
            yield from parts
            ranges = without(ranges, _ranges_of(parts))

    def find(self, chunk: int, length: int, ranges: Ranges, backup: Source) -> Held | None:
        """Find a bucket that has this chunk, so that a restore can leave it there instead of writing it to disks.

        The object must have at least ``length`` bytes, and all ``ranges`` must be readable and agree with the backup.
        """
        for bucket in self._buckets:
            found = self._read(bucket, chunk, ranges)
            if (
                found is None
                or found.stored.table.length < length
                or without(ranges, _ranges_of(found.parts))
            ):
                continue
            if found.is_proven or not Image(found.parts).contradicts(backup.read(chunk, ranges)):
                return Held(bucket.access.name, found.stored.stored_bytes)
        return None

    def _read(self, bucket: Bucket, chunk: int, ranges: Ranges) -> _Found | None:
        identity = self._identify(chunk)
        if bucket in self._away or not ranges or identity is None:
            return None
        try:
            return asyncio.run(_good_parts(bucket, ChunkId(chunk), ranges, identity.digest))
        except _OtherContents:
            self.faults.append(
                f"the bucket {bucket.access.name} has other contents under the id of chunk {chunk:016x}, which "
                "are not used"
            )
        except SidecarDamaged:
            self.faults.append(f"the object of chunk {chunk} in the bucket {bucket.access.name} is damaged")
        except Unavailable as error:
            self._away.add(bucket)
            self.faults.append(error.message)
        return None


async def _good_parts(bucket: Bucket, chunk: ChunkId, ranges: Ranges, expected: Digest) -> _Found | None:
    stored, parts = await bucket.head(chunk), list[tuple[int, memoryview]]()
    if stored is None:
        return None
    digest = await bucket.digest(stored, expected.length, expected.unused)
    if differ(expected, digest):
        raise _OtherContents
    for window in windows(ranges, READ_BYTES):
        first, last = (
            window[0][0] // BLOCK_BYTES * BLOCK_BYTES,
            -(-window[-1][1] // BLOCK_BYTES) * BLOCK_BYTES,
        )
        async for span, blocks in bucket.read_all(stored, first, min(last, stored.table.length)):
            bad = [(block * BLOCK_BYTES, (block + 1) * BLOCK_BYTES) for block in blocks.bad]
            for start, end in without(
                [(span.start, sum(span))], merged([*bad, *unused_in(stored.view, span)])
            ):
                parts.append((start, blocks.data[start - span.start : end - span.start]))
    return _Found(stored, parts, proves(expected, digest, ranges))


def _ranges_of(parts: Iterable[tuple[int, memoryview]]) -> list[Range]:
    return merged((start, start + len(data)) for start, data in parts)


class Sources:
    """A ``Source`` that asks each of several for what the earlier ones lack."""

    def __init__(self, sources: Sequence[Source]) -> None:
        self._sources = sources

    @property
    def faults(self) -> list[str]:
        return list(dict.fromkeys(fault for source in self._sources for fault in source.faults))

    def read(self, chunk: int, ranges: Ranges) -> Parts:
        for source in self._sources:
            found = []
            for start, data in source.read(chunk, ranges) if ranges else ():
                found.append((start, start + len(data)))
                yield start, data
            ranges = without(ranges, merged(found))
