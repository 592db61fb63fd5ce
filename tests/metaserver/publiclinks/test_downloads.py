"""Downloads by public links: ranges, resuming, counting, and the right bytes from holes and damaged copies."""

import os

import httpx
import pytest

from cloudverge_metaserver.publiclinks import filereader as contents
from cloudverge_protocol.inodes import Extent
from cloudverge_protocol.operations import Create, Rename, Setattr, Truncate, Unlink, Write
from tests.metaserver.publiclinks.conftest import MIB, large_file, slow

pytestmark = [pytest.mark.anyio, pytest.mark.faults]


@pytest.mark.parametrize(
    ("asked", "status", "start", "end"),
    [
        ("bytes=0-99", 206, 0, 100),
        ("bytes=65530-131080", 206, 65530, 131081),
        ("bytes=199999-", 206, 199_999, 200_000),
        ("bytes=-1000", 206, 199_000, 200_000),
        ("bytes=-999999", 206, 0, 200_000),
        ("bytes=100-999999", 206, 100, 200_000),
        ("bytes=0-1,5-6", 200, 0, 200_000),
        ("lines=1-2", 200, 0, 200_000),
        ("bytes=9-3", 200, 0, 200_000),
        ("bytes=-", 200, 0, 200_000),
    ],
)
async def test_a_range_is_given_exactly(browser, share, small, asked, status, start, end):
    data, ino = small
    answer = await browser.get(share(ino) + "/file", headers={"range": asked})
    assert (answer.status_code, answer.content) == (status, data[start:end])
    if status == 206:
        assert answer.headers["content-range"] == f"bytes {start}-{end - 1}/200000"


@pytest.mark.parametrize("asked", ["bytes=200000-", "bytes=-0", "bytes=9999999999999999999-"])
async def test_a_range_past_the_end_is_refused(browser, share, small, asked):
    answer = await browser.get(share(small[1]) + "/file", headers={"range": asked})
    assert (answer.status_code, answer.headers["content-range"]) == (416, "bytes */200000")


async def test_a_resumed_download_of_another_version_starts_anew(browser, running, share, small):
    data, ino = small
    link = share(ino) + "/file"
    etag = (await browser.get(link)).headers["etag"]
    headers = {"range": "bytes=1000-", "if-range": etag}
    assert (await browser.get(link, headers=headers)).content == data[1000:]
    assert (await browser.get(link, headers={"if-none-match": etag})).status_code == 304
    await running.do(Truncate(ino, 5000, 2))
    answer = await browser.get(link, headers=headers)
    assert (answer.status_code, answer.content) == (200, data[:5000])
    assert (await browser.get(link, headers={"if-match": etag})).status_code == 412


async def test_a_link_follows_a_file_that_is_replaced_at_each_save(browser, auth, running, share, small):
    first, ino = small
    as_auth = {"authorization": f"Bearer {auth.join_token}"}
    bound = await browser.post("/v1/items/bind", json={"space": running.space, "ino": ino}, headers=as_auth)
    link, name = share(ino, left=2, bound=bound.json()), b"f%d" % ino
    assert (await browser.get(f"{link}/file")).content == first
    for n in range(3):
        data = os.urandom(5000 + n)
        _, new = await running.stored_file(data)
        await running.do(Rename(1, b"f%d" % new, 1, name, new, ino, 0, False, running.id(), 0, 9))
        ino = new
    assert (await browser.get(f"{link}/file")).content == data
    await running.do(Unlink(1, name, ino, False, 9))
    assert (await browser.get(link)).status_code == 404


async def test_a_download_is_counted_when_it_starts_at_the_first_byte(browser, auth, share, small):
    data, ino = small
    link = share(ino, left=3)
    known = auth.links[link[3:]]
    await browser.get(f"{link}/file", headers={"range": "bytes=9999999-"})
    await browser.get(link)
    await browser.head(f"{link}/file")
    assert known.left == 3
    await browser.get(f"{link}/file", headers={"range": "bytes=1-"})
    assert known.left == 2, "who leaves out the first byte has downloaded it too"
    await browser.get(f"{link}/file", headers={"range": "bytes=5-"})
    assert known.left == 2, "what was begun is resumed"
    await browser.get(f"{link}/file", headers={"range": "bytes=0-0"})
    assert known.left == 1
    etag = (await browser.head(f"{link}/file")).headers["etag"]
    await browser.get(f"{link}/file", headers={"if-none-match": etag})
    assert known.left == 1
    assert (await browser.get(f"{link}/file")).content == data
    assert known.left == 0
    assert (await browser.get(f"{link}/file")).status_code == 404
    assert (await browser.get(link)).status_code == 404


async def test_holes_are_zeroes_and_many_extents_come_in_order(browser, running, share):
    data = os.urandom(3 * MIB + 17)
    grant = await running.allocate()
    appended = await running.append(grant, data)
    ino = running.id()
    pieces = [(64 * MIB - 500, 1000, 5), (70 * MIB, 3 * MIB, 17), (0, 10, 0), (300, 700, 100_000)]
    extents = [
        part for offset, length, at in sorted(pieces) for part in _by_region(offset, length, grant.chunk, at)
    ]
    size = 200 * MIB + 5
    await running.do(
        Create(1, b"holes", ino, running.id(), 0o100644, 0, 0, 1),
        Write(ino, tuple(extents), size, 1, 1),
        receipts=appended.receipts,
    )
    expected = bytearray(size)
    for offset, length, at in pieces:
        expected[offset : offset + length] = data[at : at + length]
    answer = await browser.get(share(ino) + "/file")
    assert answer.content == expected
    part = await browser.get(
        share(ino) + "/file", headers={"range": f"bytes={64 * MIB - 600}-{70 * MIB + 99}"}
    )
    assert part.content == expected[64 * MIB - 600 : 70 * MIB + 100]


def _by_region(offset: int, length: int, chunk: int, at: int) -> list[Extent]:
    edge = (offset // (64 * MIB) + 1) * 64 * MIB
    if offset + length <= edge:
        return [Extent(offset, length, chunk, at)]
    first = edge - offset
    return [Extent(offset, first, chunk, at), Extent(edge, length - first, chunk, at + first)]


async def test_a_server_that_is_gone_or_has_bad_bytes_is_passed_over(browser, running, share):
    data = os.urandom(2 * MIB)
    grant, ino = await running.stored_file(data)
    await running.seal(grant)
    first, second = (running.servers[place.server] for place in grant.places)
    (path,) = [each for each in first.files(grant.chunk) if each.stat().st_size >= len(data)]
    content = bytearray(path.read_bytes())
    content[MIB : MIB + 100] = bytes(100)
    path.write_bytes(content)
    assert (await browser.get(share(ino) + "/file")).content == data
    first.kill()
    assert (await browser.get(share(ino) + "/file")).content == data
    second.kill()
    with pytest.raises(httpx.HTTPError):
        await browser.get(share(ino) + "/file")


async def test_each_block_comes_from_a_server_on_which_it_is_good(browser, running, share):
    data = os.urandom(MIB)
    grant, ino = await running.stored_file(data)
    await running.seal(grant)
    for number, place in enumerate(grant.places):
        files = running.servers[place.server].files(grant.chunk)
        with next(each for each in files if each.stat().st_size >= len(data)).open("r+b") as file:
            file.seek(number * 200_000)
            file.write(bytes(100))
    assert (await browser.get(share(ino) + "/file")).content == data


async def test_bytes_that_lie_about_their_checksum_are_not_sent_on(
    browser, running, share, small, monkeypatch
):
    def lie(data, offset):
        return [0]

    monkeypatch.setattr(contents, "piece_crcs", lie)
    with pytest.raises(httpx.HTTPError):
        await browser.get(share(small[1]) + "/file")


async def test_a_file_that_is_overwritten_while_it_is_sent_is_not_mixed(browser, running, share):
    link, ino = await large_file(running, share)
    async with slow(browser, link) as got:
        await running.do(Truncate(ino, 0, 5), Truncate(ino, 150 * MIB, 6))
        with pytest.raises(httpx.HTTPError):
            await got.rest()
    assert got.whole(b"\x07")


async def test_a_file_that_is_emptied_and_gets_its_time_back_is_not_mixed(browser, running, share):
    link, ino = await large_file(running, share)
    await running.do(Setattr(ino, 4, mtime_ns=6))
    async with slow(browser, link) as got:
        await running.do(Truncate(ino, 0, 5), Truncate(ino, 150 * MIB, 6))
        with pytest.raises(httpx.HTTPError):
            await got.rest()
    assert got.whole(b"\x07")


async def test_a_change_of_rights_does_not_end_a_download(browser, running, share):
    link, ino = await large_file(running, share)
    async with slow(browser, link) as got:
        await running.do(Setattr(ino, 5, mode=0o600))
        assert await got.rest() == 150 * MIB
