"""Links for uploads by people without an account."""

import os
import re

import httpx
import pytest

from cloudverge_web.uploadlinks import UploadLink
from tests.fixtures.cluster import wait_until
from tests.web.browsing import tus_headers

BYTES = {"content-type": "application/offset+octet-stream"}


def test_a_stranger_cannot_leave_folders_that_are_too_deep_to_delete(ann, web_url):
    ann.upload("inbox/photo.jpg", b"Ann's")
    page = ann.post(f"{ann.home}/inbox", data={"do": "upload-link"}).text
    link = re.search(r'href="([^"]*/add/[^"]*)"', page)[1]
    httpx.post(f"{link}/upload", content=b"1", headers=tus_headers("a/" * 3000 + "b", 1) | BYTES, timeout=30)
    assert ann.do("delete", "inbox").status_code == 200
    assert ann.listed() == []


def test_a_stranger_adds_files_and_sees_none(ann, web_url):
    ann.upload("inbox/photo.jpg", b"Ann's")
    page = ann.post(f"{ann.home}/inbox", data={"do": "upload-link"}).text
    link = re.search(r'href="([^"]*/add/[^"]*)"', page)[1]
    with httpx.Client(timeout=30) as stranger:
        shown = stranger.get(link).text
        assert f"Upload files for {ann.name}" in shown
        assert "photo.jpg" not in shown
        added = stranger.post(f"{link}/upload", content=b"Bob's", headers=tus_headers("photo.jpg", 5) | BYTES)
        assert added.status_code == 201
        begun = stranger.post(f"{link}/upload", headers=tus_headers("half", 8))
        upload = web_url + begun.headers["location"]
        assert (
            httpx.patch(
                upload, content=b"half", headers=BYTES | {"upload-offset": "0"}, timeout=60
            ).status_code
            == 204
        )
        assert (
            httpx.patch(
                upload, content=b"half", headers=BYTES | {"upload-offset": "4"}, timeout=60
            ).status_code
            == 204
        )
        assert ann.listed("inbox") == ["half", "photo (2).jpg", "photo.jpg"]
        assert ann.read("inbox/photo%20(2).jpg").content == b"Bob's"
        assert ann.read("inbox/photo.jpg").content == b"Ann's"
        for route in ("/files", "/raw/photo.jpg", "/uploads/x"):
            assert stranger.get(link + route).status_code in (404, 405)
        grant = re.search(r'name="grant" value="(\d+)"', ann.get(f"{ann.home}/inbox?details").text)[1]
        ann.post(f"{ann.home}/inbox", data={"do": "share", "grant": grant})
        wait_until(lambda: stranger.get(link).status_code in (401, 403, 404), 10, "the link has ended")


def test_a_sender_sees_the_instructions_and_the_owner_sees_the_name(ann):
    ann.do("new-folder", name="in")
    assert "too long" in ann.do("upload-link", "in", instructions="x" * 2001).text
    page = ann.do("upload-link", "in", instructions="Only <b>PDF</b>", ask_name="on").text
    link = re.search(r'href="([^"]*/add/[^"]*)"', page)[1]
    assert "Only &lt;b&gt;PDF" in httpx.get(link, timeout=30).text
    httpx.post(f"{link}/upload", content=b"1", headers=tus_headers("a", 1, sender="Kim") | BYTES, timeout=30)
    assert ann.read("in/Kim (name not verified)/a").content == b"1"
    wait_until(lambda: "Kim (name not verified)" in ann.get("/activity").text, 10, "Activity has the name")


@pytest.mark.parametrize(
    ("typed", "name"),
    [
        ("Ann Miller (ann)", "Ann Miller ann "),
        ("../.a/b\\c\0\n", "a b c "),
        ("ann\u202e\u3164\u3164", "ann "),
        ("Zoe\u0308 O'Neil", "Zoë O'Neil "),
        ("李" * 500, "李" * 60 + " "),
        ("?", ""),
    ],
    ids=["user", "path", "invisible", "accent", "long", "no letter"],
)
def test_any_name_of_a_sender_becomes_one_visible_folder_with_a_mark(typed, name):
    link = UploadLink(1, "", "in", "ann", sender_mark="name not verified")
    assert link.folder_of(typed.encode()) == (f"{name}(name not verified)".encode(),)
    assert UploadLink(1, "", "in", "ann").folder_of(typed.encode()) == ()


def test_a_visitor_cannot_tell_from_a_fast_upload_what_another_one_has_sent(ann, cluster):
    ann.upload("inbox/photo.jpg", b"Ann's")
    page = ann.post(f"{ann.home}/inbox", data={"do": "upload-link"}).text
    link, content = re.search(r'href="([^"]*/add/[^"]*)"', page)[1], os.urandom(8 * 2**20)
    for name in ("first", "second"):
        headers = tus_headers(name, len(content)) | BYTES
        assert httpx.post(f"{link}/upload", content=content, headers=headers, timeout=60).status_code == 201
    ((stored,),) = cluster.sql("select sum(committed_end) from meta.chunks where space = $1", int(ann.space))
    assert stored >= 2 * len(content)
