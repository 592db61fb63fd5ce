"""Functions for bytes in several consecutive buffers, without copying them into one. Pure."""

from collections.abc import Iterable, Iterator, Sequence

from cloudverge_protocol.checksum import Buffer, crc32c
from cloudverge_protocol.ids import BLOCK_BYTES

JOIN_BYTES = 16 * 1024  # buffers up to this length are joined before they are sent


def before(buffers: Iterable[Buffer], count: int) -> Iterator[Buffer]:
    """The first ``count`` bytes."""
    for buffer in buffers:
        if count <= 0:
            return
        yield buffer if len(buffer) <= count else memoryview(buffer)[:count]
        count -= len(buffer)


def after(buffers: Iterable[Buffer], count: int) -> Iterable[Buffer]:
    """All but the first ``count`` bytes."""
    for buffer in buffers:
        if count >= len(buffer):
            count -= len(buffer)
        else:
            yield memoryview(buffer)[count:] if count else buffer
            count = 0


def joined(buffers: Sequence[Buffer]) -> list[Buffer]:
    """Join short neighbouring buffers, so that the bytes are sent in fewer buffers."""
    if len(buffers) < 2:
        return list(buffers)
    result: list[Buffer] = []
    short: list[Buffer] = []
    for buffer in buffers:
        if len(buffer) <= JOIN_BYTES:
            short.append(buffer)
            continue
        if short:
            result.append(b"".join(short))
            short = []
        result.append(buffer)
    if short:
        result.append(b"".join(short))
    return result


def body_crcs(buffers: Sequence[Buffer], offset: int) -> list[int]:
    """Checksum consecutive buffers that begin at ``offset`` of a chunk: one CRC for each block that they touch."""
    crcs: list[int] = []
    crc, begun, left = 0, False, BLOCK_BYTES - offset % BLOCK_BYTES
    for buffer in buffers:
        length = len(buffer)
        if length < left:
            if length:
                crc, begun, left = crc32c(buffer, crc), True, left - length
            continue
        view, at = memoryview(buffer), 0
        while length - at >= left:
            crcs.append(crc32c(view[at : at + left], crc))
            at, crc, begun, left = at + left, 0, False, BLOCK_BYTES
        if at < length:
            crc, begun, left = crc32c(view[at:]), True, left - (length - at)
    if begun:
        crcs.append(crc)
    return crcs
