"""Several appends share one sync of a slow disk."""

import asyncio
from types import SimpleNamespace

import pytest

from cloudverge_chunkserver.chunks import OpenChunk
from cloudverge_chunkserver.groupcommit import Commits

pytestmark = pytest.mark.anyio


class SlowWorkers:
    """Runs calls that end only when the test allows it."""

    def __init__(self):
        self.gates = asyncio.Queue()

    async def run(self, call, *args):
        gate = asyncio.get_running_loop().create_future()
        self.gates.put_nowait(gate)
        await gate
        call(*args)


def open_chunk(length):
    return OpenChunk(SimpleNamespace(chunk=1), 0, 0, 1, length, named=True)


@pytest.mark.timeout(10)
async def test_an_append_that_arrives_at_the_end_of_a_sync_gets_its_own_sync():
    workers = SlowWorkers()
    commits = Commits(SimpleNamespace(in_memory=False, sync=lambda *_: None), workers)
    chunk = open_chunk(10)
    first = asyncio.create_task(commits.durable(chunk, 10))
    gate = await workers.gates.get()
    chunk.length = 20
    gate.set_result(None)  # the sync ends in the next turn of the loop, and in the same turn
    second = asyncio.create_task(commits.durable(chunk, 20))  # the second append starts to wait
    gate = await workers.gates.get()
    assert chunk.durable == 10
    gate.set_result(None)
    await asyncio.gather(first, second)
    assert chunk.durable == 20
