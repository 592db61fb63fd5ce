"""Mounts that share a space, as far as leases and file locks are concerned."""

import asyncio
import itertools

import pytest

from cloudverge_protocol.errors import CloudVergeError, Code, Unavailable
from cloudverge_protocol.messages import WHOLE_SPACE, Acquire, Batch, Events, Release

DOCS, MUSIC = (1001,), (1002,)  # folders
NOW_S, SOON_S = 0.0, 5.0


class Device:
    """A mount that shares a space, as far as leases are concerned."""

    def __init__(self, world, mount) -> None:
        self.world, self.mount, self.who = world, mount, mount.who
        self.term = self.version = self.seq = 0
        self.told, self.known = -1, 0
        self.numbers = itertools.count(1)

    async def events(self, wait_s=SOON_S, held=(), reads=False, opened=()):
        """The next news. The first call also learns the term."""
        message = Events(
            *self.mount.mine, self.term, self.version, self.seq, self.told, held, reads, wait_s, opened=opened
        )
        reply = await self.world.leasing.events(self.who, message)
        if reply.term != self.term:
            self.term, self.version = reply.term, 0
            return await self.events(wait_s, held, reads, opened)
        self.seq, self.told = reply.seq, len(reply.others)
        self.version = max([self.version, *(recall.number for recall in reply.recalls)])
        return reply

    async def recalled(self):
        """The next recall."""
        while not (reply := await self.events()).recalls:
            pass
        (recall,) = reply.recalls
        return recall

    async def acquire(self, *, change=(), read=(), wait_s=SOON_S, number=None):
        request = number or next(self.numbers)
        message = Acquire(*self.mount.mine, self.term, request, change, read, wait_s, self.known, self.seq)
        reply = await self.world.leasing.acquire(self.who, message)
        self.known = reply.version
        return reply

    async def commit(self, *ops, fails_after=None):
        """Commit a batch. ``fails_after``: wait for this, and lose the reply of the database."""
        leasing, batch = self.world.leasing, Batch(*self.mount.mine, (), self.mount.entries(ops))
        with leasing.committing(self.who, batch):
            reply = await self.mount.send(batch.entries)
            if fails_after is not None:
                await fails_after.wait()
                raise Unavailable(Code.UNAVAILABLE, "the reply of the database is lost")
            leasing.committed(self.who, batch, reply)

    async def release(self, recall, version=0, **more):
        units = (*recall.units, WHOLE_SPACE)
        message = Release(*self.mount.mine, self.term, recall.number, version, units, **more)
        await self.world.leasing.release(self.who, message)


@pytest.fixture
def device(world, make_identity):
    """Make another device that shares space 1, and let it learn the term."""
    numbers = itertools.count(1)

    async def make(**more):
        number = next(numbers)
        mount = await world.open(more.pop("who", None) or make_identity(device=number), **more)
        made = Device(world, mount)
        await made.events(NOW_S)
        return made

    return make


async def refused(coroutine) -> CloudVergeError:
    with pytest.raises(CloudVergeError) as caught:
        await coroutine
    return caught.value


async def let_expire(world, mount) -> None:
    """As if the mount had not renewed its session for long, and nothing had been away since."""
    await world.sql(
        "update meta.leases set expires_at = now() - interval '1 h' where session = $1 returning 1",
        mount.opened.session,
    )
    world.database.steady_since_s -= 1000
    world.leasing._lease_s = 0.05  # PostgreSQL itself may have started a few seconds ago


@pytest.fixture
async def sharing(device):
    """Two devices, of which neither has the whole space."""
    ann, bob = await device(), await device()
    await ann.acquire(change=DOCS)
    waiting = asyncio.ensure_future(bob.acquire(read=DOCS))
    await ann.release(await ann.recalled())
    await waiting
    return ann, bob
