"""When the web server indexes, and what administrators see of that."""

import math
import operator
import subprocess
from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest
import trio

from cloudverge_client.account.answers import Backlog, DueFile
from cloudverge_web.devices import signed_out
from cloudverge_web.extraction import Facts
from cloudverge_web.indexer import STOP_AFTER_S, WORK_WITHIN_S, Indexer
from tests.fixtures.accounts import PASSWORD
from tests.fixtures.cluster import program, try_program
from tests.web.browsing import Visitor
from tests.web.documents import BROKEN_PDF, photo
from tests.web.test_photos import timeline
from tests.web.test_search import found
from tests.web.test_search_in_contents import indexed, stored_words
from tests.web.test_trash_time import site  # noqa: F401

ONE_FILE = Backlog(True, 0, [DueFile(2, "pdf", "1")])


class NoSpaces:
    def use(self, *_, device):
        return AsyncMock(**{"__aexit__.return_value": False})

    async def run(self, task_status):
        task_status.started()


async def looks_after_one_request(nursery, backlog, trouble=""):
    """How often the indexer has asked for work after two hours, and after a week."""
    people = AsyncMock(
        **{"spaces.return_value": [SimpleNamespace(id=1, rw=True)], "backlog.return_value": backlog}
    )
    indexer = Indexer(NoSpaces(), AsyncMock(**{"trouble.return_value": trouble}))
    nursery.start_soon(indexer.run)
    indexer.note("ann", SimpleNamespace(people=people))
    await trio.sleep(2 * STOP_AFTER_S)
    early = people.backlog.await_count
    await trio.sleep(7 * 24 * 3600)
    return early, people.backlog.await_count


@pytest.mark.trio
async def test_an_idle_cluster_gets_no_requests(nursery, autojump_clock):
    early, late = await looks_after_one_request(nursery, Backlog(True, 0, []))
    assert 1 < early == late < 25


@pytest.mark.trio
async def test_without_a_sandbox_the_requests_end_although_files_wait(nursery, autojump_clock):
    early, late = await looks_after_one_request(nursery, ONE_FILE, "no bubblewrap")
    assert early == late < 25


@pytest.mark.trio
async def test_a_long_run_goes_on_after_an_outage_and_does_not_blame_a_file_for_slow_storage(
    nursery, autojump_clock
):
    delays_s = [60] * 100 + [math.inf, 60]

    async def facts(*_, within_s):
        with trio.move_on_after(within_s):
            await trio.sleep(delays_s.pop(0))
            return Facts("word")

    people = AsyncMock(**{"spaces.return_value": [SimpleNamespace(id=1, rw=True)]})
    people.backlog.side_effect = lambda _: ONE_FILE if delays_s else Backlog(True, 0, [])
    indexer = Indexer(NoSpaces(), SimpleNamespace(trouble=AsyncMock(return_value=""), facts=facts))
    nursery.start_soon(indexer.run)
    indexer.note("ann", SimpleNamespace(people=people))
    await trio.sleep(24 * 3600)
    assert [call.args[2] for call in people.store_facts.await_args_list] == ["read"] * 100 + [
        "unavailable",
        "read",
    ]


@pytest.mark.trio
async def test_a_file_that_keeps_changing_does_not_keep_a_sign_in_in_use(nursery, autojump_clock):
    async def facts(*_, within_s):
        await trio.sleep(100)
        return Facts("word")

    people = AsyncMock(
        **{"spaces.return_value": [SimpleNamespace(id=1, rw=True)], "backlog.return_value": ONE_FILE}
    )
    indexer = Indexer(NoSpaces(), SimpleNamespace(trouble=AsyncMock(return_value=""), facts=facts))
    nursery.start_soon(indexer.run)
    indexer.note("ann", SimpleNamespace(people=people))
    await trio.sleep(WORK_WITHIN_S + 3600)
    count = people.backlog.await_count
    await trio.sleep(3600)
    assert people.backlog.await_count == count > 1000


@pytest.mark.trio
async def test_a_user_on_the_page_does_not_wait_for_the_files_of_all_who_have_left(nursery, autojump_clock):
    async def facts(*_, within_s):
        await trio.sleep(2)
        return Facts("word")

    def device():
        answers = {"spaces.return_value": [SimpleNamespace(id=1, rw=True)], "backlog.return_value": ONE_FILE}
        return SimpleNamespace(people=AsyncMock(**answers))

    indexer = Indexer(NoSpaces(), SimpleNamespace(trouble=AsyncMock(return_value=""), facts=facts))
    nursery.start_soon(indexer.run)
    devices = {f"user{number}": device() for number in range(30)}
    for name, each in devices.items():
        indexer.note(name, each)
    await trio.sleep(60)
    indexer.note("ann", ann := device())
    await trio.sleep(20)
    assert ann.people.store_facts.await_count
    before = [each.people.store_facts.await_count for each in devices.values()]
    for _ in range(80):  # she stays, and has work for ever
        indexer.note("ann", ann)
        await trio.sleep(5)
    after = [each.people.store_facts.await_count for each in devices.values()]
    assert all(map(operator.lt, before, after, strict=False)), "those who have left still get their turns"


def busy_device(spaces, read):
    """Files wait for ever in each of its spaces. ``read`` gets the space of each file."""
    listed = [SimpleNamespace(id=each, rw=True) for each in spaces]
    people = AsyncMock(**{"spaces.return_value": listed, "backlog.return_value": ONE_FILE})
    people.ticket.side_effect = lambda space: space
    people.store_facts.side_effect = lambda space, *_: read.append(space)
    return SimpleNamespace(people=people)


def slow_indexer(nursery):
    async def facts(*_, within_s):
        await trio.sleep(2)
        return Facts("word")

    indexer = Indexer(NoSpaces(), SimpleNamespace(trouble=AsyncMock(return_value=""), facts=facts))
    nursery.start_soon(indexer.run)
    return indexer


@pytest.mark.trio
async def test_a_user_with_many_spaces_gets_one_of_them_in_each_turn(nursery, autojump_clock):
    indexer, read = slow_indexer(nursery), []
    indexer.note("ann", busy_device([1, 2, 3], read))
    indexer.note("bob", busy_device([9], read))
    await trio.sleep(120)
    assert read[-8:].count(9) == 4
    assert [each for each in read if each != 9][:6] == [1, 2, 3, 1, 2, 3]


@pytest.mark.trio
async def test_a_lent_device_is_signed_out_when_it_is_replaced_or_idle_or_the_server_ends(
    nursery, autojump_clock
):
    indexer, (first, second, third) = slow_indexer(nursery), (AsyncMock() for _ in range(3))
    await indexer.borrow("ann", busy_device([1], []), first)
    await indexer.borrow("ann", busy_device([], []), second)
    await indexer.borrow("bob", busy_device([2], []), third)
    assert [each.await_count for each in (first, second, third)] == [1, 0, 0]
    await trio.sleep(2 * STOP_AFTER_S)
    assert [each.await_count for each in (first, second, third)] == [1, 1, 0]
    indexer.stop()
    await trio.sleep(1)
    assert [each.await_count for each in (first, second, third)] == [1, 1, 1]


@pytest.mark.trio
async def test_the_work_of_a_browser_goes_on_when_a_lent_device_is_revoked(nursery, autojump_clock):
    indexer, read, lent = slow_indexer(nursery), [], busy_device([1], [])
    indexer.note("ann", busy_device([1], read))
    lent.people.spaces.side_effect = signed_out()
    await indexer.borrow("ann", lent, AsyncMock())
    await trio.sleep(120)
    assert (lent.people.spaces.await_count, len(read) > 10) == (1, True)


@pytest.mark.slow
def test_the_index_is_built_again_after_a_restore(site):  # noqa: F811
    cluster, ann = site
    ann.upload("a.txt", b"boiler")
    indexed(ann)
    backup = program("cv", "backup", "--dir", cluster.home, within_s=120).split()[-1]
    program("cv", "restore-backup", backup, "--dir", cluster.home, "--yes", within_s=240)
    with Visitor(cluster.up()["web_url"], "ann") as again:
        again.home = again.post("/sign-in", data={"user": "ann", "password": PASSWORD}).url.path
        indexed(again)
        assert found(again, "boiler") == ["a.txt"]


@pytest.mark.slow
def test_an_administrator_sees_skipped_files_and_can_delete_the_index_which_no_backup_has(site, tmp_path):  # noqa: F811
    cluster, ann = site
    for name, contents in {
        "a.txt": b"boiler",
        "b.pdf": BROKEN_PDF,
        "c.jpg": photo("2019:07:14 18:30:00"),
    }.items():
        ann.upload(name, contents)
    indexed(ann)
    assert '"Skipped files">1<' in ann.get("/admin/search").text
    program("cv", "backup", "--dir", cluster.home, within_s=120)
    dumps = [
        each
        for each in (cluster.home / "backups").rglob("*")
        if each.is_file() and each.read_bytes().startswith(b"PGDMP")
    ]
    restored = subprocess.check_output(["pg_restore", "-f", "-", max(dumps)])
    assert (b"a.txt".hex().encode() in restored, b"boiler" in restored) == (True, False)
    assert "Indexing is off" in ann.post("/admin/search", data={"do": "index-off"}).text
    assert (stored_words(cluster, ann), found(ann, "boiler"), timeline(ann)[1:]) == (set(), [], ["c.jpg"])
    ann.post("/admin/search", data={"do": "index-on"})
    indexed(ann)
    assert (found(ann, "boiler"), timeline(ann)) == (["a.txt"], ["July 2019", "c.jpg"])
    assert try_program("cv", "down", "--dir", cluster.home, within_s=120).returncode == 0, (
        "the indexer is no mount"
    )
