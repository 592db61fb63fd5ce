"""Compares two copies of a chunk by their contents. Pure.

A ``Digest`` consists of the checksums that a copy has anyway, so making one reads almost nothing. Two copies of one
chunk can differ in their length, and in the ranges that cleaning has freed. A block in which they differ in this way
has different checksums even if the contents agree, so it is not compared. The holder of the copy with more bytes can
make it comparable: see ``ReplicaDigest``.
"""

from collections import defaultdict
from collections.abc import Iterable
from hashlib import sha256

from cloudverge_protocol.codec import decode, encode
from cloudverge_protocol.ids import BLOCK_BYTES
from cloudverge_protocol.messages import Digest

Range = tuple[int, int]


def by_block(unused: Iterable[Range], length: int) -> dict[int, list[Range]]:
    """Sorted ranges, cut at the borders of blocks and at ``length``. Ranges that touch or overlap become one."""
    found: dict[int, list[Range]] = defaultdict(list)
    for start, end in unused:
        end = min(end, length)
        for block in range(start // BLOCK_BYTES, -(-end // BLOCK_BYTES)) if start < end else ():
            first, last = max(start, block * BLOCK_BYTES), min(end, (block + 1) * BLOCK_BYTES)
            if (ranges := found[block]) and first <= ranges[-1][1]:
                ranges[-1] = ranges[-1][0], max(last, ranges[-1][1])
            else:
                ranges.append((first, last))
    return dict(found)


def comparable_blocks(one: Digest, other: Digest) -> list[int]:
    """The blocks whose checksums must be equal if both are copies of the same contents."""
    count = min(len(one.crcs), len(other.crcs))
    if one.length != other.length:
        count = min(count, min(one.length, other.length) // BLOCK_BYTES)
    ours, theirs = by_block(one.unused, one.length), by_block(other.unused, other.length)
    return [block for block in range(count) if ours.get(block) == theirs.get(block)]


def differ(one: Digest, other: Digest) -> bool:
    """Whether two copies are known to have different contents. Blocks that cannot be compared are ignored."""
    if one.space != other.space:
        return True
    return any(one.crcs[block] != other.crcs[block] for block in comparable_blocks(one, other))


def unused_bytes(digest: Digest) -> int:
    """How many bytes a digest leaves out."""
    return sum(end - start for start, end in digest.unused)


def fingerprint(digest: Digest) -> str:
    """A short name for these contents."""
    return sha256(pack(digest)).hexdigest()[:32]


def pack(digest: Digest) -> bytes:
    """Encode a digest for the database."""
    return bytes(encode(digest))


def unpack(packed: bytes) -> Digest:
    """The reverse of ``pack``."""
    return decode(Digest, packed)
