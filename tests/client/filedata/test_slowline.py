"""Reading over a line with 1 Mbit/s. All times are five times shorter here, and the line is as much faster."""

import os
from contextlib import suppress
from functools import partialmethod

import pytest
import trio

from cloudverge_client.filedata.download.linespeed import LineSpeed
from cloudverge_client.filedata.download.writequeue import Gap
from cloudverge_client.filedata.limits import Budgets
from cloudverge_client.waiting import RetryPolicy
from cloudverge_protocol import codec
from cloudverge_protocol.ids import BLOCK_BYTES

INO = 2000
MIB = 1 << 20
BYTES_PER_S = 625_000
PACKET_BYTES = 16 * 1024
TIMES_S = {
    "replicas.READ_TIMEOUT_S": 0.8,
    "replicas.PATIENCE_S": 2.0,
    "linespeed.WINDOW_S": 0.2,
    "linespeed.FETCH_S": 0.2,
    "linespeed.AHEAD_S": 0.8,
    "reader.GAP_RETRY": RetryPolicy(0.5),
    "writequeue.CALM_S": 0.02,
}


class Line:
    """The line that all replies of the chunkservers share."""

    def __init__(self):
        self.sent_bytes = 0
        self._busy = trio.Lock()

    async def send(self, stream, data):
        for at in range(0, len(data), PACKET_BYTES):
            packet = data[at : at + PACKET_BYTES]
            async with self._busy:
                await trio.sleep(len(packet) / BYTES_PER_S)
            await stream.send_all(packet)
            self.sent_bytes += len(packet)


async def _answer(_server, line, stream, lock, frame, reply):
    """In place of the answer of a fake chunkserver."""
    message, body = reply
    head = codec.encode_reply(frame.type, frame.request_id, message, len(body))
    async with lock:
        with suppress(trio.BrokenResourceError, trio.ClosedResourceError):
            await line.send(stream, head + bytes(body))


@pytest.fixture
def slow_down(monkeypatch):
    """Call this to connect the chunkservers of a cluster by a slow line, which is returned."""

    def slowed(cluster):
        for name, seconds in TIMES_S.items():
            monkeypatch.setattr(f"cloudverge_client.filedata.download.{name}", seconds)
        line = Line()
        monkeypatch.setattr(type(cluster.chunkservers[1]), "_answer", partialmethod(_answer, line))
        return line

    return slowed


@pytest.mark.slow
@pytest.mark.trio
@pytest.mark.parametrize("confined", [False, True], ids=["a space", "a granted folder"])
async def test_a_large_file_can_be_read_over_a_slow_line(open_mount, slow_down, confined, steady_clock):
    async with open_mount() as mount:
        cluster, names, data = mount.cluster, mount.names, os.urandom(3 * MIB)
        await names.write(INO, 0, data)
        await mount.content.upload(INO)
        cluster.committed = names.extents
        line = slow_down(cluster)
        async with open_mount(cluster=cluster, names=names, confined=confined):
            for at in range(0, len(data), 128 * 1024):
                with trio.fail_after(6):  # 30 s of the kernel
                    assert await names.read(INO, at, 128 * 1024) == data[at : at + 128 * 1024]
        assert line.sent_bytes < 2 * len(data)


@pytest.mark.slow
@pytest.mark.trio
@pytest.mark.parametrize("size", [MIB, 4 * MIB])
async def test_a_file_can_be_uploaded_over_a_slow_line(open_mount, monkeypatch, size, steady_clock):
    monkeypatch.setattr("cloudverge_client.filedata.upload.openchunk.APPEND_TIMEOUT_S", 1.2)
    monkeypatch.setattr("cloudverge_client.filedata.upload.uploader.PATIENCE_S", 50.0)
    busy, receive = trio.Lock(), trio.SocketStream.receive_some

    async def receive_slowly(stream, _most=None):
        packet = await receive(stream, PACKET_BYTES)
        async with busy:
            await trio.sleep(len(packet) / BYTES_PER_S)
        return packet

    async with open_mount() as mount:
        monkeypatch.setattr(trio.SocketStream, "receive_some", receive_slowly)
        for at in range(0, size, MIB):
            await mount.names.write(INO, at, os.urandom(MIB))
        with trio.fail_after(50):
            await mount.content.upload(INO)


@pytest.mark.slow
@pytest.mark.trio
async def test_bytes_that_the_disk_cache_lacks_are_fetched_over_a_slow_line(
    open_mount, slow_down, steady_clock
):
    async with open_mount(Budgets(disk_cache_bytes=256 * MIB)) as mount:
        chunk, disk = 1, mount.content._disk
        mount.cluster.grants[chunk] = (1, 2)
        for server in (1, 2):
            mount.cluster.chunkservers[server].chunks[chunk] = bytearray(os.urandom(2 * MIB))
        slow_down(mount.cluster)
        disk.queue.missed(Gap(chunk, 0, 2 * MIB, None))
        with trio.fail_after(30):
            while not all(disk.has(chunk, at) for at in range(0, 2 * MIB, BLOCK_BYTES)):  # noqa: ASYNC110
                await trio.sleep(0.05)


def test_a_line_that_was_slow_for_a_moment_counts_as_fast_again():
    speed = LineSpeed()
    assert speed.ahead(24 * MIB) == 24 * MIB
    speed.asked(0.0)
    speed.ended(BLOCK_BYTES, 2.0)
    assert speed.ahead(24 * MIB) == 2 * BLOCK_BYTES
    assert speed.of_request(MIB) == BLOCK_BYTES
    speed.asked(5.0)
    speed.ended(BLOCK_BYTES, 5.002)
    assert speed.ahead(24 * MIB) == 24 * MIB


def test_beside_seeks_a_slow_network_carries_little_more_than_two_round_trips_of_read_ahead():
    speed = LineSpeed()
    speed.fastest_call_s = 0.04
    speed.asked(0.0)
    speed.asked(0.0)
    speed.ended(BLOCK_BYTES, 0.2)  # TCP begins slowly
    assert speed.on_line(expects_seeks=True) == speed.on_line()
    speed.ended(2_000_000 - BLOCK_BYTES, 1.0)
    assert speed.on_line(expects_seeks=True) == pytest.approx(2_000_000 * 0.1)
    assert speed.on_line() == pytest.approx(2_000_000 * 0.5)
    speed.round_trips_s.append(0.3)  # a server that takes long for each request
    assert speed.on_line(expects_seeks=True) == pytest.approx(2_000_000 * 0.3)
