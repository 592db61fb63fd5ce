"""Loads many rows from the metaserver, divided into as many LOAD requests as necessary."""

from collections.abc import Awaitable, Callable, Sequence
from typing import Final

from msgspec.structs import replace

from cloudverge_host.caps import cap
from cloudverge_protocol.errors import ProtocolFault
from cloudverge_protocol.ids import InodeId, region_of
from cloudverge_protocol.messages import Load, LoadReply

LOAD_MAX: Final = cap(2000, tiny=5)  # keys of one LOAD


async def load_all[K](
    load: Callable[[Load], Awaitable[LoadReply]],
    keys: Sequence[K],
    request: Callable[[Sequence[K]], Load],
    take: Callable[[Sequence[K], LoadReply], bool],
) -> None:
    """Load the rows of ``keys`` in parts. ``take`` gets each part with its reply, and returns whether to go on.

    The metaserver refuses a request if the reply would be too large. The part is halved then.
    """
    size = LOAD_MAX
    while keys:
        part = keys[:size]
        try:
            reply = await load(request(part))
        except ProtocolFault:
            if len(part) == 1:
                raise
            size = len(part) // 2
            continue
        if not take(part, reply):
            return
        keys = keys[size:]


async def load_regions(
    load: Callable[[Load], Awaitable[LoadReply]],
    base: Load,
    ino: InodeId,
    size: int,
    take: Callable[[LoadReply], object],
) -> None:
    """Load the extents of all regions within ``size`` bytes of a file. Each request also asks for the rows of ``base``.

    The regions are requested in pages. With each page, the server says which later regions have extents, so the holes
    of a sparse file need no requests.
    """
    last = region_of(max(0, size - 1))
    page: Sequence[int] = range(min(last + 1, LOAD_MAX))
    later: Sequence[tuple[InodeId, int]] = ()

    def request(part: Sequence[int]) -> Load:
        keys = tuple((ino, region) for region in part)
        return replace(base, regions=keys, with_later_regions=part[-1] == page[-1] < last)

    def take_part(_: object, reply: LoadReply) -> bool:
        nonlocal later
        later = reply.later_regions
        take(reply)
        return True

    while page:
        await load_all(load, page, request, take_part)
        page = [region for _, region in later if page[-1] < region <= last][:LOAD_MAX]
