"""A read ends when its client leaves, and a change finishes."""

import os
import signal
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

import httpx
import pytest
import trio

from cloudverge_web.leaving import GRACE_S, while_client_waits
from cloudverge_web.visits import AT_ONCE
from tests.fixtures.accounts import PASSWORD
from tests.fixtures.cluster import Cluster, wait_until
from tests.web.browsing import Visitor

BODY = {"type": "http.request", "body": b"text"}
GONE = {"type": "http.disconnect"}


@contextmanager
def silent_metaserver(cluster: Cluster) -> Iterator[None]:
    pid = cluster.server("metaserver-1")["pid"]
    os.kill(pid, signal.SIGSTOP)
    try:
        yield
    finally:
        os.kill(pid, signal.SIGCONT)


def give_up(user, method: str, path: str, **headers: str) -> None:
    with pytest.raises(httpx.ReadTimeout):
        user.request(method, path, headers=headers, timeout=1)


@pytest.fixture
def fresh(ann, web_url) -> Iterator[Visitor]:
    """Another browser of Ann, who has the file a. It has not opened the space yet, so it needs the metaserver."""
    ann.upload("a", b"text")
    with Visitor(web_url, ann.name) as other:
        other.post("/sign-in", data={"user": ann.name, "password": PASSWORD}, follow_redirects=False)
        yield other


@pytest.mark.slow
@pytest.mark.parametrize(("method", "path"), [("GET", "/dav/a"), ("PROPFIND", "/dav/")])
def test_reads_whose_clients_have_left_do_not_keep_the_turns_of_their_user(cluster, fresh, method, path):
    with silent_metaserver(cluster):
        with ThreadPoolExecutor(AT_ONCE) as pool:
            list(pool.map(lambda _: give_up(fresh, method, path, depth="1"), range(AT_ONCE)))
        assert fresh.get("/ocs/v2.php/search/providers", timeout=3 + GRACE_S).status_code == 200
    assert fresh.request(method, path, headers={"depth": "1"}).is_success


@pytest.mark.slow
def test_a_change_finishes_although_its_client_has_left(cluster, fresh):
    with silent_metaserver(cluster):
        give_up(fresh, "MOVE", "/dav/a", destination="/dav/b")
    wait_until(lambda: fresh.get("/dav/b").content == b"text", 20, "the file is moved")


@pytest.mark.trio
@pytest.mark.parametrize("begins", ["never", "before", "soon after"])
async def test_only_an_answer_that_does_not_begin_soon_is_cancelled(begins, autojump_clock):
    client, messages = trio.open_memory_channel(2)
    sent, _ = trio.open_memory_channel(1)
    heard = []

    async def answer(receive, send):
        heard.append(await receive())
        if begins == "before":
            await send({"type": "http.response.start"})
        client.send_nowait(GONE)
        await trio.sleep(GRACE_S / 2)
        if begins == "soon after":  # for a client that has closed only its sending half
            await send({"type": "http.response.start"})
        await trio.sleep(2 * GRACE_S)
        heard.append(await receive())

    client.send_nowait(BODY)
    await while_client_waits(answer, messages.receive, sent.send)
    assert heard == ([BODY] if begins == "never" else [BODY, GONE])
