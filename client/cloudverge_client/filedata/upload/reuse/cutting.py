"""Content-defined chunking (FastCDC): divides bytes into *cuts*, at places that the bytes themselves decide. Pure.

The result does not depend on the sizes of the buffers. Only the bytes around the end of a buffer are copied.
"""

from collections import deque
from collections.abc import Iterator, Sequence
from typing import Final

from pyfastcdc import FastCDC

from cloudverge_client.filedata.buffers import before
from cloudverge_protocol.checksum import Buffer

AVERAGE_BYTES: Final = 32 * 1024
LONGEST_BYTES: Final = 4 * AVERAGE_BYTES
# Short buffers are joined to this length, which always contains a whole cut.
JOINED_BYTES: Final = LONGEST_BYTES + AVERAGE_BYTES

_CUTTER: Final = FastCDC(AVERAGE_BYTES, max_size=LONGEST_BYTES)


def cut_up(buffers: Sequence[Buffer], *, goes_on: bool) -> Iterator[memoryview]:
    """The cuts of consecutive buffers. If more bytes may follow (``goes_on``), the last cut is left out."""
    rest = deque(memoryview(buffer) for buffer in buffers)
    left_bytes = sum(map(len, buffers))
    while left_bytes:
        view = rest[0] if len(rest[0]) >= JOINED_BYTES else memoryview(b"".join(before(rest, JOINED_BYTES)))
        is_last = len(view) == left_bytes
        cuts = [view[cut.offset : cut.offset + cut.length] for cut in _CUTTER.cut_buf(view)]
        if goes_on or not is_last:
            cuts.pop()
        yield from cuts
        if is_last:
            return
        done_bytes = sum(map(len, cuts))
        left_bytes -= done_bytes
        while done_bytes >= len(rest[0]):
            done_bytes -= len(rest.popleft())
        rest[0] = rest[0][done_bytes:]
