"""Chooses among servers that take the same requests.

Only a harmless probe goes to several of them. The request itself goes to one, so it is never applied twice.
"""

from collections.abc import Awaitable, Callable, Sequence
from typing import Final

import trio

from cloudverge_protocol.errors import CloudVergeError

HEAD_START_S: Final = 0.25
CHOOSE_WITHIN_S: Final = 5.0


async def first_answering[T](
    servers: Sequence[T], probe: Callable[[T], Awaitable[object]], first_s: float = HEAD_START_S
) -> T:
    """Return the server whose probe succeeds first. Each has a head start over the next, unless it fails sooner.

    A single server is not probed. If none answers, the first server is returned, so that the real request raises its
    error. ``first_s`` is the head start of the first server.
    """
    answered: list[T] = []

    async def ask(server: T, failed: trio.Event) -> None:
        try:
            await probe(server)
        except CloudVergeError:
            return failed.set()
        answered.append(server)
        nursery.cancel_scope.cancel()

    if len(servers) > 1:
        with trio.move_on_after(CHOOSE_WITHIN_S):
            async with trio.open_nursery() as nursery:
                for server in servers:
                    nursery.start_soon(ask, server, failed := trio.Event())
                    with trio.move_on_after(first_s if server == servers[0] else HEAD_START_S):
                        await failed.wait()
    return (answered or servers)[0]
