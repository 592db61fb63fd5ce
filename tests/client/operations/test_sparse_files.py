"""The work for a sparse file follows its stored regions, and not its size."""

import shutil

import pytest

from cloudverge_client.metadata.manyrows import LOAD_MAX
from cloudverge_client.operations.filesystem import SetattrRequest
from cloudverge_client.otherdevices import conflictcopies
from cloudverge_client.space.lastcopies import _extents_on_servers
from cloudverge_protocol.errors import Code, ProtocolFault
from cloudverge_protocol.ids import REGION_BYTES
from cloudverge_protocol.operations import Truncate
from tests.client.operations.test_conflicts import NOW, by_another, write
from tests.fixtures.openfiles import ROOT

pytestmark = pytest.mark.trio

PIB = 2**50
# More regions than one page of the server has, on both sides of the end of the first request.
REGIONS = (0, LOAD_MAX - 1, LOAD_MAX, *range(2 * LOAD_MAX, 2 * LOAD_MAX + 7))


async def sparse(mounts, size: int, regions=REGIONS, name: bytes = b"disk") -> int:
    """A file in which each of these regions begins with its number."""
    ino = (await mounts.file(1, name, b"0")).ino
    for region in regions:
        await write(mounts, ino, b"%d" % region, region * REGION_BYTES, ROOT)
    await mounts.vfs.setattr(ino, SetattrRequest(size=size), ROOT)
    return ino


async def assert_has(mounts, ino: int, regions=REGIONS) -> None:
    for region in regions:
        assert (await mounts.vfs.content.read(ino, region * REGION_BYTES, 9)).rstrip(b"\0") == b"%d" % region


async def on_new_device(mounts, monkeypatch, size: int, regions=REGIONS, *, changed=lambda request: request):
    """The sparse file, and the list of the requests for its regions. The server gets them ``changed``."""
    await mounts.start()
    ino = await sparse(mounts, size, regions)
    await mounts.settle()
    mounts.kill()
    shutil.rmtree(mounts.folder)
    mounts.folder.mkdir()
    await mounts.start()
    load, requests = mounts.meta.load, []

    async def counted(request):
        requests.extend([request] if request.regions else [])
        assert len(requests) < 40
        return await load(changed(request))

    monkeypatch.setattr(mounts.meta, "load", counted)
    return ino, requests


async def test_the_holes_of_a_file_need_no_requests(mounts, monkeypatch) -> None:
    regions = (*REGIONS, PIB // REGION_BYTES - 1)
    ino, requests = await on_new_device(mounts, monkeypatch, PIB, regions)
    await assert_has(mounts, ino, regions)
    assert len(requests) == 4


async def test_a_file_that_fits_one_request_needs_no_other(mounts, monkeypatch) -> None:
    ino, requests = await on_new_device(mounts, monkeypatch, LOAD_MAX * REGION_BYTES, REGIONS[:2])
    await assert_has(mounts, ino, REGIONS[:2])
    assert [each.with_later_regions for each in requests] == [False]


async def test_no_region_is_left_out_when_a_page_does_not_fit_one_reply(mounts, monkeypatch) -> None:
    def limited(request):
        if sum(region in REGIONS for _, region in request.regions) > 2:
            raise ProtocolFault(Code.BAD_REQUEST, "these rows do not fit one reply: ask for fewer at once")
        return request

    ino, _ = await on_new_device(mounts, monkeypatch, PIB, changed=limited)
    await assert_has(mounts, ino)


async def test_the_search_for_last_copies_skips_holes(mounts, monkeypatch) -> None:
    ino, _ = await on_new_device(mounts, monkeypatch, PIB)
    found = await _extents_on_servers({ino: PIB}, mounts.meta.load, 1)
    assert [each.offset // REGION_BYTES for each in found[ino]] == list(REGIONS)


async def test_a_conflict_copy_has_all_bytes_between_the_holes(mounts, monkeypatch) -> None:
    monkeypatch.setattr(conflictcopies, "STEP_BYTES", 4096)  # the fake keeps each byte by itself
    await mounts.start()
    ino = await sparse(mounts, PIB, REGIONS[:-2])
    await mounts.settle()
    for region in REGIONS[-2:]:
        await write(mounts, ino, b"%d" % region, region * REGION_BYTES, ROOT)
    by_another(mounts, Truncate(ino, PIB - 1, NOW))
    mounts.rights.reopen()
    await mounts.settle()
    await mounts.settle()
    (name,) = set((await mounts.names(1))[2:]) - {b"disk"}
    copy = await mounts.vfs.lookup(1, name)
    assert copy.size == PIB
    await assert_has(mounts, copy.ino)


@pytest.mark.parametrize(("others", "is_same"), [(REGIONS, True), (REGIONS[:-1], False)])
async def test_two_files_are_compared_wherever_one_of_them_has_data(mounts, others, is_same) -> None:
    await mounts.start()
    one, other = await sparse(mounts, PIB), await sparse(mounts, PIB, others, b"other")
    facts = mounts.vfs._build_reconciling(None)._new_facts()
    assert (await facts._compare(one, other), await facts._compare(other, one)) == (is_same, is_same)
    assert await facts._compare(other, b"%d" % REGIONS[-1]) == is_same
