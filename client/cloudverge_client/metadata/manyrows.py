"""Loads rows in as many requests as they need."""

from collections.abc import Awaitable, Callable, Sequence
from typing import Final, TypeVar

from cloudverge_host.caps import cap
from cloudverge_protocol.errors import ProtocolFault
from cloudverge_protocol.messages import Load, LoadReply

K = TypeVar("K")

LOAD_MAX: Final = cap(2000, tiny=5)  # keys of one LOAD


async def load_all(
    load: Callable[[Load], Awaitable[LoadReply]],
    keys: Sequence[K],
    request: Callable[[Sequence[K]], Load],
    take: Callable[[Sequence[K], LoadReply], bool],
) -> None:
    """``take`` gets each reply with its keys, and returns whether to go on.

    The metaserver refuses a request if the reply would be too large.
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
