"""The log names the browser, app or link that made a change."""

import re
from types import SimpleNamespace
from unittest.mock import AsyncMock

import httpx
import pytest
import trio

from cloudverge_protocol.errors import Code, Denied
from cloudverge_web.devices import Place
from cloudverge_web.spaces import Spaces
from tests.fixtures.accounts import PASSWORD
from tests.web.apps import App
from tests.web.browsing import Visitor, tus_headers

BYTES = {"content-type": "application/offset+octet-stream"}


def test_two_browsers_an_app_and_a_link_of_one_user_each_have_their_own_lines(cluster, web_url, ann):
    with Visitor(web_url, ann.name) as other, App(ann, "the phone") as app:
        other.post("/sign-in", data={"user": ann.name, "password": PASSWORD})
        other.home = ann.home
        begun = ann.post(f"/upload/{ann.space}", headers=tus_headers("resumed", 1)).headers["location"]
        other.upload("second", b"2")
        ann.upload("inbox/first", b"1")
        assert app.put("/from-app", content=b"3").status_code == 201
        assert ann.patch(begun, content=b"4", headers=BYTES | {"upload-offset": "0"}).status_code == 204
        page = other.do("upload-link", "inbox").text
        link = re.search(r'href="([^"]*/add/[^"]*)"', page)[1]
        httpx.post(f"{link}/upload", content=b"5", headers=tus_headers("guest", 1) | BYTES, timeout=30)
    ann.get(f"/log/{ann.space}")
    first, phone, second = (
        tuple(row)
        for row in cluster.sql(
            "select d.id, d.name from auth.devices d join auth.users u on u.id = d.user_id where u.name = $1"
            " order by d.id",
            ann.name,
        )
    )
    lines = cluster.sql(
        "select coalesce(new_name, name), device, device_name from meta.audit where space = $1",
        int(ann.space),
    )
    named = {name: (device, device_name) for name, device, device_name in lines}
    assert [named[name] for name in (b"first", b"resumed", b"second", b"from-app")] == [
        first,
        first,
        second,
        phone,
    ]
    assert named[b"guest"] == (0, "link for uploads")


@pytest.mark.trio
async def test_a_browser_that_was_just_signed_out_opens_no_space_in_the_name_of_another(tmp_path):
    ended, other = (
        SimpleNamespace(
            key=key, people=SimpleNamespace(ticket=AsyncMock(side_effect=Denied(Code.UNAUTHORIZED)))
        )
        for key in ("ended", "other")
    )
    spaces = Spaces(tmp_path, "cluster", lambda ticket: None, lambda user: (ended, other))
    async with trio.open_nursery() as nursery:
        await nursery.start(spaces.run)
        with pytest.raises(Denied):
            async with spaces.use("ann", Place(1), device=ended):
                pass
        nursery.cancel_scope.cancel()
    assert not other.people.ticket.called
