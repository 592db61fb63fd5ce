"""Keeps a space open for a program that brings its own identity and cache folder, as the web server does."""

from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from dataclasses import replace

import trio

from cloudverge_client.account.authserver import Ticket
from cloudverge_client.account.clusteraddress import Endpoints
from cloudverge_client.account.identity import TicketKeeper
from cloudverge_client.api.contenttags import NO_SHORT_TAGS, Cutoff
from cloudverge_client.api.files import Files
from cloudverge_client.filedata.limits import MIB, Budgets
from cloudverge_client.servers.session import STARTING
from cloudverge_client.space import memory
from cloudverge_client.space.cachefolder import CacheFolder, Home
from cloudverge_client.space.openspace import OpenSpace, SpaceUse, software, sole_error
from cloudverge_client.space.startup import OwnerPolicy

__all__ = [
    "MIB",
    "STARTING",
    "Budgets",
    "CacheFolder",
    "Home",
    "OwnerPolicy",
    "SpaceUse",
    "memory",
    "serve_files",
    "software",
    "sole_error",
]


@asynccontextmanager
async def serve_files(
    identity: TicketKeeper,
    ticket: Ticket,
    locate: Callable[[Ticket], Endpoints],
    folder: CacheFolder,
    use: SpaceUse,
    *,
    number: int = 0,
    cutoff_of: Callable[[int, int], Awaitable[Cutoff]] | None = None,
    on_lost: Callable[[], None] = lambda: None,
) -> AsyncIterator[Files]:
    """Open the space that ``ticket`` names, and yield its files. Raises CloudVergeError if it cannot be opened.

    The caller has locked ``folder``. However the block ends, pending changes get a few seconds to be sent, the space is
    closed, and the folder is unlocked. When the right to the space ends, the folder is emptied and ``on_lost`` is
    called. ``cutoff_of`` gets the space and its seq, and returns the ``Cutoff``: files that last changed before it keep
    the ETags of earlier releases. For ``number``, see ``Files``.
    """
    # Refused changes need no copy in the recovery folder, because each caller waits for its commit and gets the error.
    use = replace(use, saves_refused=False)
    space, end = OpenSpace(identity, ticket, locate, folder, use), trio.Event()

    async def heed_loss() -> None:
        await space.eviction.run(folder.path, tuple, space.vfs, space.content, lambda inodes, names: None)
        on_lost()

    async def keep_open(*, task_status: trio.TaskStatus[Files]) -> None:
        async def work(nursery: trio.Nursery) -> None:
            nursery.start_soon(heed_loss)
            cutoff = await cutoff_of(space.session.space, space.session.seq) if cutoff_of else NO_SHORT_TAGS
            files = Files(space, number, cutoff)
            life.shield = True  # a cancelled caller must not leave leases behind, for which others would wait
            task_status.started(files)
            try:
                await end.wait()
            finally:
                files.is_closed = True

        with trio.CancelScope() as life:
            await space.run(work)

    try:
        async with trio.open_nursery() as nursery:
            try:
                yield await nursery.start(keep_open)
            finally:
                end.set()
    except BaseExceptionGroup as group:
        error = sole_error(group)
    else:
        return
    raise error  # raised outside the handler, so that the group does not become its context
