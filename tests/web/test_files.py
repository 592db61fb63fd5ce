"""What users do with files on the web page, without a browser: the requests that its forms and scripts send."""

import io
import random
import re
import zipfile

import pytest

from cloudverge_client.api.files import Files
from tests.fixtures.accounts import PASSWORD
from tests.fixtures.cluster import wait_until
from tests.web.browsing import Visitor, mount_of, tus_headers

LARGE = random.Random(1).randbytes(3 * 1024 * 1024 + 17)


def test_an_uploaded_file_is_listed_and_comes_back(ann):
    assert ann.listed() == []
    assert ann.upload("letter.txt", b"dear Bob").status_code == 201
    assert ann.upload("trips/alps/photo 10.jpg", LARGE).status_code == 201
    assert ann.upload("trips/alps/photo 2.jpg", b"").status_code == 201
    assert ann.listed() == ["trips", "letter.txt"]
    assert ann.listed("trips/alps") == ["photo 2.jpg", "photo 10.jpg"]
    assert ann.read("trips/alps/photo%2010.jpg").content == LARGE


def test_a_part_of_a_file_can_be_read_and_an_unchanged_one_is_not_sent_again(ann):
    ann.upload("film.mp4", LARGE)
    whole = ann.read("film.mp4")
    assert (whole.status_code, whole.headers["content-type"]) == (200, "video/mp4")
    part = ann.read("film.mp4", range="bytes=1000000-2099999")
    assert (part.status_code, part.content) == (206, LARGE[1_000_000:2_100_000])
    assert part.headers["content-range"] == f"bytes 1000000-2099999/{len(LARGE)}"
    assert ann.read("film.mp4", range="bytes=9-3").content == LARGE  # an invalid range is ignored
    assert ann.read("film.mp4", range="bytes=-17").content == LARGE[-17:]
    assert ann.read("film.mp4", range=f"bytes={len(LARGE)}-").status_code == 416
    assert ann.read("film.mp4", **{"if-none-match": whole.headers["etag"]}).status_code == 304


def test_an_interrupted_upload_goes_on_where_it_stopped(ann):
    upload = ann.post(f"/upload/{ann.space}", headers=tus_headers("large", len(LARGE))).headers["location"]
    body = {"content-type": "application/offset+octet-stream", "upload-offset": "0"}
    assert ann.patch(upload, content=LARGE[:100_000], headers=body).headers["upload-offset"] == "100000"
    assert ann.listed() == []  # no part of a file is ever seen
    assert ann.head(upload).headers["upload-offset"] == "100000"
    refused = ann.patch(upload, content=b"twice", headers=body)
    assert refused.status_code == 409
    rest = ann.patch(upload, content=LARGE[100_000:], headers=body | {"upload-offset": "100000"})
    assert (rest.status_code, rest.headers["upload-offset"]) == (204, str(len(LARGE)))
    assert ann.head(upload).headers["upload-offset"] == str(len(LARGE))
    assert ann.read("large").content == LARGE


def test_files_can_be_renamed_moved_copied_and_deleted(ann):
    ann.upload("a/one.txt", b"1")
    ann.upload("two.txt", b"2")
    assert ann.do("new-folder", name="b c").status_code == 200
    assert ann.do("move", "two.txt", folder="/b c", name="deux.txt").status_code == 200
    assert ann.do("copy", "a", folder="/b c", name="a too").status_code == 200
    assert ann.listed("b c") == ["a too", "deux.txt"]
    assert ann.read("b%20c/a%20too/one.txt").content == b"1"
    assert ann.do("delete-selected", item=["a", "b%20c"]).status_code == 200
    assert ann.listed() == []


def test_a_folder_can_be_copied_into_itself(ann):
    ann.upload("a/b/file", b"1")
    assert ann.do("copy", "a", folder="/a/b", name="again").status_code == 200
    assert ann.listed("a/b") == ["again", "file"]
    assert ann.listed("a/b/again/b") == ["file"]


def test_without_a_selection_nothing_is_deleted(ann):
    ann.upload("a/file", b"1")
    assert ann.do("delete-selected", "a").status_code == 400
    assert ann.listed() == ["a"]


def test_a_refused_change_says_why(ann):
    ann.upload("one", b"1")
    ann.upload("two", b"2")
    taken = ann.do("move", "one", folder="/", name="two")
    assert taken.status_code == 409
    assert "There is already a file or folder called two: choose another name." in taken.text
    assert ann.do("new-folder", name="..").status_code == 400
    assert ann.do("move", "one", folder="/nowhere", name="one").status_code == 404
    assert ann.listed() == ["one", "two"]


def test_deleted_files_and_earlier_versions_come_back(ann):
    ann.upload("report.txt", b"first")
    assert "The trash is empty." in ann.get(f"/trash/{ann.space}").text
    assert ann.do("delete", "report.txt").status_code == 200
    assert "/report.txt" in ann.get(f"/trash/{ann.space}").text
    (item,) = re.findall(r'name="item" value="([^"]*)"', ann.get(f"/trash/{ann.space}").text)
    assert ann.post(f"/trash/{ann.space}", data={"item": item}).status_code == 200
    assert ann.read("report.txt").content == b"first"


def test_a_folder_comes_as_one_zip_file(ann):
    ann.upload("album/notes.txt", b"words")
    ann.upload("album/deep/large.bin", LARGE)
    packed = zipfile.ZipFile(io.BytesIO(ann.get(f"/zip/{ann.space}/album").content))
    assert packed.testzip() is None
    assert {name: len(packed.read(name)) for name in packed.namelist()} == {
        "notes.txt": 5,
        "deep/": 0,
        "deep/large.bin": len(LARGE),
    }


def test_a_folder_can_be_downloaded_while_its_files_change(ann):
    for name, data in (("large", LARGE * 16), ("deleted", b"1"), ("replaced", b"old"), ("last", b"3")):
        ann.upload(f"album/{name}", data)
    with ann.stream("GET", f"/zip/{ann.space}/album") as answer:
        pieces = answer.iter_raw()
        received = next(pieces)
        ann.do("delete", "album/deleted")
        ann.upload("album/replaced", b"new")
        received += b"".join(pieces)
    packed = zipfile.ZipFile(io.BytesIO(received))
    assert packed.namelist() == ["large", "replaced", "last"]
    assert packed.read("replaced") == b"new"


def test_a_date_in_the_far_future_does_not_spoil_a_zip_file(ann):
    ann.upload("a/late", b"1", mtime_ms="4500000000000")
    archive = zipfile.ZipFile(io.BytesIO(ann.get(f"/zip/{ann.space}/a").content))
    assert archive.read("late") == b"1"


def test_the_page_and_a_mount_show_each_others_changes(ann, cluster):
    mount = mount_of(cluster, ann.name)
    ann.upload("from the page.txt", b"hello")
    wait_until((mount / "from the page.txt").exists, 10, "the mount shows the uploaded file")
    assert (mount / "from the page.txt").read_bytes() == b"hello"
    (mount / "from the mount.txt").write_bytes(b"hi")
    assert ann.read("from%20the%20mount.txt").content == b"hi"
    assert ann.listed() == ["from the mount.txt", "from the page.txt"]


@pytest.mark.trio
async def test_copying_ends_when_the_file_has_become_shorter():
    class Shorter:
        async def copy_file_range(self, *_: object) -> int:
            return 0

    files = object.__new__(Files)
    files.fs = Shorter()  # type: ignore[assignment]
    await files.clone(1, 2, 0, 100)


def test_a_file_that_does_not_fit_is_refused_before_its_first_byte(cluster, web_url):
    with Visitor(web_url) as eve:
        eve.post("/sign-up", data={"user": eve.name, "password": PASSWORD, "next": "/devices"})
        cluster.sql("update auth.users set quota_bytes = 1000000 where name = $1", eve.name)
        place = eve.get("/", follow_redirects=False).headers["location"].removeprefix("/files/")
        answer = eve.post(f"/upload/{place}", headers=tus_headers("large", 2_000_000))
        assert (answer.status_code, "does not fit" in answer.text) == (507, True)


def test_a_broken_upload_that_cannot_go_on_frees_its_space(ann):
    upload = ann.post(f"/upload/{ann.space}", headers=tus_headers("a", 10)).headers["location"]
    body = {"content-type": "application/offset+octet-stream", "upload-offset": "0"}
    assert ann.patch(upload, content=b"more than ten bytes", headers=body).status_code == 400
    assert ann.head(upload).status_code == 404
