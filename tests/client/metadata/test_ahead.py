"""The prefetch of folders: which folders are loaded, in which order, and when."""

import sqlite3
import stat

import pytest
import trio
from hypothesis import given
from hypothesis import strategies as st

from cloudverge_client.metadata.prefetch import LEFT_MAX, Ahead, left_out
from cloudverge_protocol.errors import Code, Unavailable
from cloudverge_protocol.inodes import Dentry
from cloudverge_protocol.messages import Folder, TreeReply


def reply(**folders: str) -> TreeReply:
    """A reply with these folders. In ``f1="2 a"``, folder 1 contains the folder 2 and the file ``a``."""
    return TreeReply(
        1,
        tuple(
            Folder(int(name[1:]), 0, True, tuple(entry(int(name[1:]), word) for word in words.split()))
            for name, words in folders.items()
        ),
        (), (), (), (),
    )  # fmt: skip


def entry(parent: int, word: str) -> Dentry:
    folder = word.isdigit()
    ino = int(word) if folder else 0
    return Dentry(parent, word.encode(), ino, stat.S_IFDIR if folder else stat.S_IFREG, 1000 + ino)


def test_folders_left_out_of_a_reply_are_in_the_order_of_a_walk():
    found = reply(f1="2 a 3 4", f2="5 6", f3="b", f6="7")
    assert left_out([1], found) == [5, 7, 4]


def test_requested_folders_that_did_not_fit_into_the_reply_are_left_out_too():
    assert left_out([1, 2, 3], reply(f1="a", f2="4")) == [4, 3]


def test_a_reply_with_a_cycle_of_folders_causes_no_endless_loop():
    assert left_out([1], reply(f1="2", f2="1")) == [1]


@given(st.dictionaries(st.integers(2, 12), st.lists(st.integers(2, 12), unique=True), max_size=8))
def test_folders_contained_in_a_reply_are_not_left_out(tree):
    found = reply(f1=" ".join(map(str, tree)), **{f"f{k}": " ".join(map(str, v)) for k, v in tree.items()})
    assert set(left_out([1], found)).isdisjoint(set(tree) - {c for below in tree.values() for c in below})


def test_one_request_loads_the_next_folders_of_a_walk_within_its_budget():
    entries = {5: 10, 6: None, 7: 10, 8: 10}
    ahead = Ahead(entries.get)
    ahead.took([1], reply(f1="4 5 6 7 8"))
    assert ahead.take(99, 100) == []
    assert ahead.take(4, 20) == [5, 7]
    assert ahead.take(8, 20) == []


def test_the_list_of_folders_to_prefetch_is_bounded():
    ahead = Ahead({}.get)
    for start in range(2, 5):
        folders = " ".join(str(start * 10_000 + n) for n in range(3000))
        ahead.took([1], reply(f1=folders))
    assert len(ahead._left) == LEFT_MAX


@pytest.mark.trio
async def test_one_reply_is_prefetched_after_each_reply_that_was_used(autojump_clock):
    loaded: list[int] = []
    ahead = Ahead({2: 1, 3: 1, 4: 1}.get)

    async def load(ino: int) -> None:
        loaded.append(ino)
        await trio.sleep(1)
        ahead.take(ino, 0)
        ahead.took([ino], reply(**{f"f{ino}": "a"}))

    async with trio.open_nursery() as nursery:
        nursery.start_soon(ahead.run, load)
        ahead.took([1], reply(f1="2 3 4"))
        await trio.sleep(10)
        assert loaded == [], "no folder was opened"
        ahead.opened(77)
        await trio.sleep(10)
        assert loaded == []
        ahead.opened(1)
        ahead.opened(1)
        await trio.sleep(0.5)
        started = trio.current_time()
        await ahead.arrived()
        assert trio.current_time() == started + 0.5
        await trio.sleep(10)
        assert loaded == [2], "more than one reply was prefetched"
        ahead.opened(2)
        await trio.sleep(10)
        assert loaded == [2, 3]
        nursery.cancel_scope.cancel()


@pytest.mark.trio
@pytest.mark.parametrize(
    "error", [Unavailable(Code.UNREACHABLE, "no line"), sqlite3.OperationalError("disk")]
)
async def test_a_failed_prefetch_does_not_fail_any_operation(autojump_clock, error):
    tries: list[int] = []
    ahead = Ahead({2: 1}.get)

    async def load(ino: int) -> None:
        tries.append(ino)
        raise error

    async with trio.open_nursery() as nursery:
        nursery.start_soon(ahead.run, load)
        for _ in range(2):
            ahead.took([1], reply(f1="2"))
            ahead.opened(1)
            await trio.sleep(1)
        assert tries == [2, 2]
        nursery.cancel_scope.cancel()
