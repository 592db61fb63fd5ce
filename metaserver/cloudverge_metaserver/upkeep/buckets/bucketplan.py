"""The decisions about moving chunks to buckets. Pure."""

from collections import defaultdict
from collections.abc import Iterable, Sequence
from typing import Final, NamedTuple

from cloudverge_metaserver.chunks.servers import ServerRow
from cloudverge_metaserver.chunks.shortage import TIGHT_SHARE
from cloudverge_metaserver.upkeep.repairs.filehealth import bytes_within
from cloudverge_protocol.ids import CHUNK_BYTES, ChunkId, ServerId
from cloudverge_protocol.inodes import Extent
from cloudverge_protocol.messages import ReplicaState

FREE_SHARE: Final = (
    # Chunks leave a disk that is getting full until this share of it is free. That leaves space for what is written
    # while the next chunks wait for their move.
    0.5
)
# Verify only 1 % of the objects a month, because providers charge for downloads.
SCRUB_ALL_WITHIN_S: Final = 100 * 30 * 24 * 3600.0


class Pressure(NamedTuple):
    """The servers on disks that are getting full, and how many bytes should leave them."""

    servers: list[ServerId]
    size_bytes: int


def pressure_on(rows: Iterable[ServerRow]) -> Pressure:
    """Find the disks from which chunks should move to a bucket early. Servers on one disk share its free space.

    These are the disks with less than a quarter free, and those with a full server. The second test is for small disks,
    where a quarter can be less than one chunk.
    """
    disks: dict[str, list[ServerRow]] = defaultdict(list)
    for row in rows:
        if not row.state.silent:
            disks[row.state.disk or row.uuid].append(row)
    servers, size_bytes = list[ServerId](), 0
    for sharing in disks.values():
        free = sum(row.state.free_bytes for row in sharing)
        size = max(row.capacity_bytes for row in sharing)
        if free < TIGHT_SHARE * size or any(row.state.full for row in sharing):
            servers += [row.state.server for row in sharing]
            size_bytes += max(CHUNK_BYTES, int(FREE_SHARE * size) - free)
    return Pressure(servers, size_bytes)


def lacks_bytes(stored: ReplicaState, replicas: Sequence[ReplicaState]) -> bool:
    """Whether one of the replicas has bytes that the chunk's object in a bucket (``stored``) has left out as unused."""
    for replica in replicas:
        for start, end in stored.unused:
            size = min(end, replica.length) - start
            if size > 0 and bytes_within(Extent(0, size, ChunkId(0), start), replica.unused) < size:
                return True
    return False


def scrub_every_s(objects: int) -> float:
    """The time between two routine checks, of one object each, in a bucket with this number of objects."""
    return SCRUB_ALL_WITHIN_S / max(1, objects)
