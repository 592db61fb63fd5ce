"""An append that the kernel sends in several requests stays in one piece."""

import mmap
import os

import pytest
import trio

from cloudverge_client.operations.appends import REST_WITHIN_S, Appends
from tests.fixtures.openfiles import ROOT, opened

pytestmark = pytest.mark.trio
PAGE = mmap.PAGESIZE


async def test_a_file_leaves_after_the_rest_of_its_append_and_other_appends_wait_meanwhile(clock) -> None:
    appends, order = Appends(), []

    async def append(ino: int, after_s: float) -> None:
        await trio.sleep(after_s)
        await appends.admit(ino)
        appends.stored(ino, PAGE, 10)
        order.append(ino)

    appends.stored(1, PAGE - 10, 10)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(append, 2, 0.01)
        nursery.start_soon(append, 1, 0.1)
        await appends.finish(lambda ino: True)
        order.append("left")
    assert order == [1, "left", 2]


@pytest.mark.parametrize(
    ("ino", "offset", "length", "waited_s"),
    [
        (1, 10, PAGE - 10, REST_WITHIN_S),
        (1, 0, 1 << 20, REST_WITHIN_S),
        (1, 0, PAGE, 0),
        (1, 10, 10, 0),
        (2, 10, PAGE - 10, 0),
    ],
)
async def test_only_a_possible_rest_is_waited_for_and_not_for_ever(
    clock, ino, offset, length, waited_s
) -> None:
    appends, began = Appends(), trio.current_time()
    appends.stored(ino, offset, length)
    await appends.finish(lambda ino: ino == 1)
    assert trio.current_time() - began == pytest.approx(waited_s, abs=0.1)


async def test_requests_that_arrive_together_keep_their_order_though_the_first_one_waits(
    mounts, monkeypatch
) -> None:
    vfs = await mounts.start()
    ino, fh = await opened(mounts, b"0", flags=os.O_WRONLY | os.O_APPEND)
    store, has_room = vfs.content.write, trio.Event()

    async def slowly(ino, offset, data, check):
        if data == b"1":
            nursery.start_soon(second)
            await has_room.wait()
        await store(ino, offset, data, check)

    async def second():
        has_room.set()
        await vfs.write(fh, 2, b"2")

    monkeypatch.setattr(vfs.content, "write", slowly)
    async with trio.open_nursery() as nursery:
        await vfs.write(fh, 1, b"1")
    assert await vfs.read((await vfs.open(ino, os.O_RDONLY, ROOT)).fh, 0, 10) == b"012"
