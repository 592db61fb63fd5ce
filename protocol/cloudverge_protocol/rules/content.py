"""Rules of content: write, truncate, punch_hole, clone_range, reap, chunk_done.

Invariant: no extent of a file ends beyond its size, so bytes between an old and a larger new size read as
zeroes, and only an operation that makes a file shorter needs to look at regions it does not name. Regions
that hold nothing are never walked: a hole of an exabyte costs nothing.

Whether the chunk bytes that a write names are durable, and whose they are, is the metaserver's to check.
"""

from msgspec.structs import replace

from cloudverge_protocol import extents as arithmetic
from cloudverge_protocol.errors import Code, Refused
from cloudverge_protocol.ids import REGION_BYTES, InodeId, region_of
from cloudverge_protocol.inodes import Extents, Inode
from cloudverge_protocol.operations import ChunkDone, CloneRange, Forget, PunchHole, Reap, Truncate, Write
from cloudverge_protocol.rules.checks import (
    check_any_id,
    check_id,
    check_mode,
    check_size,
    check_time,
    regular,
    with_permissions,
)
from cloudverge_protocol.workset import WorkingSet


def check_write(op: Write) -> None:
    """Also: a well-formed extent list within the size given."""
    check_id(op.ino)
    check_size(op.size)
    check_time(op.mtime_ns)
    check_time(op.ctime_ns)
    if op.mode is not None:
        check_mode(op.mode)
    arithmetic.validate(op.extents)
    if op.extents and op.extents[-1].end > op.size:
        raise Refused(
            Code.INVALID,
            f"write to inode {op.ino}: bytes up to {op.extents[-1].end}, but a size of {op.size}",
        )


def write(op: Write, ws: WorkingSet) -> None:
    """Lay extents over the file's content and set its size and times."""
    inode = regular(ws, op.ino)
    after = _beyond(ws, op.ino, op.size) if op.size < inode.size else {}
    gained = _gained(ws, op.ino, after) if after else 0
    for region, new in arithmetic.by_region(op.extents).items():
        old = after[region] if region in after else ws.extents(op.ino, region)
        after[region] = arithmetic.splice(old, new)
        for each in new:
            gained += each.length - (arithmetic.bytes_within(old, each.offset, each.end) if old else 0)
    for region, extents in after.items():
        ws.put_extents(op.ino, region, extents)
    mode, holes = with_permissions(inode, op.mode), _holes(inode, op.size, gained)
    ws.put_inode(
        replace(
            inode,
            size=op.size,
            mode=mode,
            mtime_ns=op.mtime_ns,
            ctime_ns=op.ctime_ns,
            hole_bytes=holes,
            upload=b"",
        )
    )


def _gained(ws: WorkingSet, ino: InodeId, after: dict[int, Extents]) -> int:
    """How many more bytes are mapped (fewer: below 0) when the regions of ``ino`` hold what ``after`` says."""
    return sum(
        arithmetic.bytes_in(extents) - arithmetic.bytes_in(ws.extents(ino, region))
        for region, extents in after.items()
    )


def _holes(inode: Inode, size: int, gained: int) -> int:
    """``hole_bytes`` of a file that now has ``size`` bytes and ``gained`` mapped ones; see ``Inode``."""
    mapped = inode.size - inode.hole_bytes + gained
    return max(0, size - mapped)


def _beyond(ws: WorkingSet, ino: InodeId, size: int) -> dict[int, Extents]:
    """What becomes of each region that holds something at or beyond ``size`` when the file ends there."""
    first = region_of(size)
    after: dict[int, Extents] = {}
    for region in ws.regions(ino):
        if region > first:
            after[region] = ()
        elif region == first:
            old = ws.extents(ino, region)
            kept = arithmetic.truncate(old, size)
            if kept is not old:
                after[region] = arithmetic.pack(kept)
    return after


def check_truncate(op: Truncate) -> None:
    check_id(op.ino)
    check_size(op.size)
    check_time(op.now_ns)
    if op.mode is not None:
        check_mode(op.mode)


def truncate(op: Truncate, ws: WorkingSet) -> None:
    """Set the size and give up what lies beyond."""
    inode = regular(ws, op.ino)
    after = _beyond(ws, op.ino, op.size) if op.size < inode.size else {}
    holes = _holes(inode, op.size, _gained(ws, op.ino, after))
    for region, extents in after.items():
        ws.put_extents(op.ino, region, extents)
    mode, now_ns = with_permissions(inode, op.mode), op.now_ns
    ws.put_inode(
        replace(
            inode, size=op.size, mode=mode, mtime_ns=now_ns, ctime_ns=now_ns, hole_bytes=holes, upload=b""
        )
    )


def check_punch_hole(op: PunchHole) -> None:
    """Also: something to punch."""
    check_id(op.ino)
    for number in (op.offset, op.length):
        check_size(number)
    check_size(op.offset + op.length)
    check_time(op.now_ns)
    if op.mode is not None:
        check_mode(op.mode)
    if op.length == 0:
        raise Refused(Code.INVALID, f"an empty hole in inode {op.ino}")


def punch_hole(op: PunchHole, ws: WorkingSet) -> None:
    """Give up what the range maps; bytes around it stay, and so does the size."""
    inode = regular(ws, op.ino)
    start, end = op.offset, op.offset + op.length
    before = {region: ws.extents(op.ino, region) for region in _regions_within(ws, op.ino, start, end)}
    inside, freed = range(region_of(start + REGION_BYTES - 1), region_of(end)), 0
    for region, extents in before.items():
        if region in inside:  # nothing is left of it, so the metaserver may have loaded only its size
            freed += arithmetic.bytes_in(extents)
            ws.put_extents(op.ino, region, ())
        elif within := arithmetic.bytes_within(extents, start, end):
            freed += within
            # Packed, so that each further hole costs one copy of the memory, and no step for each extent.
            ws.put_extents(op.ino, region, arithmetic.cut(arithmetic.pack(extents), start, end))
    holes = _holes(inode, inode.size, -freed)
    mode = with_permissions(inode, op.mode)
    ws.put_inode(replace(inode, mode=mode, mtime_ns=op.now_ns, ctime_ns=op.now_ns, hole_bytes=holes))


def check_clone_range(op: CloneRange) -> None:
    """Also: something to clone, and not onto itself."""
    check_any_id(op.src)
    check_id(op.dst)
    for start in (op.src_offset, op.dst_offset, op.length):
        check_size(start)
    check_size(op.src_offset + op.length)
    check_size(op.dst_offset + op.length)
    check_time(op.now_ns)
    if op.mode is not None:
        check_mode(op.mode)
    if op.length == 0:
        raise Refused(Code.INVALID, f"nothing to clone from inode {op.src}")
    if op.src == op.dst and abs(op.src_offset - op.dst_offset) < op.length:
        raise Refused(Code.INVALID, f"inode {op.src}: the ranges to clone from and to overlap")


def clone_range(op: CloneRange, ws: WorkingSet) -> None:
    """Let a range of one file refer to the bytes (and holes) of another's, or of its own."""
    src, dst = regular(ws, op.src), regular(ws, op.dst)
    if op.src_offset + op.length > src.size:
        raise Refused(Code.INVALID, f"inode {op.src} has {src.size} bytes, the range to clone reaches beyond")
    start, end = op.dst_offset, op.dst_offset + op.length
    after = {
        region: arithmetic.cut(ws.extents(op.dst, region), start, end)
        for region in _regions_within(ws, op.dst, start, end)
    }
    cloned = arithmetic.shift(_extents_within(ws, op), op.dst_offset - op.src_offset)
    for region, new in arithmetic.by_region(cloned).items():
        after[region] = arithmetic.splice(arithmetic.pack(after.get(region, ())), new)
    size, mode = max(dst.size, end), with_permissions(dst, op.mode)
    holes = _holes(dst, size, _gained(ws, op.dst, after))
    for region, extents in after.items():
        ws.put_extents(op.dst, region, extents)
    ws.put_inode(replace(dst, size=size, mode=mode, mtime_ns=op.now_ns, ctime_ns=op.now_ns, hole_bytes=holes))


def _regions_within(ws: WorkingSet, ino: InodeId, start: int, end: int) -> list[int]:
    """The regions of ``ino`` that hold something and meet [start, end), in order."""
    first, last = region_of(start), region_of(end - 1)
    return sorted(region for region in ws.regions(ino) if first <= region <= last)


def _extents_within(ws: WorkingSet, op: CloneRange) -> Extents:
    """The extents of the source range."""
    start, end = op.src_offset, op.src_offset + op.length
    return tuple(
        extent
        for region in _regions_within(ws, op.src, start, end)
        for extent in arithmetic.clip(ws.extents(op.src, region), start, end)
    )


def check_reap(op: Reap) -> None:
    check_id(op.ino)


def reap(op: Reap, ws: WorkingSet) -> None:
    """The end of an orphan of the session that runs this; nothing else can be reaped."""
    inode = ws.inode(op.ino)
    if not ws.is_orphan(op.ino) or (inode is not None and inode.nlink):
        raise Refused(Code.STALE, f"inode {op.ino} is not an unlinked open file of this session")
    ws.drop_inode(op.ino)
    ws.drop_orphan(op.ino)


def check_chunk_done(op: ChunkDone) -> None:
    check_any_id(op.chunk)


def chunk_done(op: ChunkDone, ws: WorkingSet) -> None:
    """Nothing to the namespace: the metaserver ends the writer's pin on the chunk."""


def check_forget(op: Forget) -> None:
    """A mount asks for it with PURGE_STEP."""
    raise Refused(Code.INVALID, f"the past of inode {op.ino} cannot be removed in this way")
