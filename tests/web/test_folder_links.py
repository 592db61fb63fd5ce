"""Public links to folders: what a visitor gets, and that it is nothing from outside."""

import io
import os
import re
import zipfile

import httpx
import pytest
from PIL import Image

from tests.fixtures.cluster import wait_until
from tests.web.browsing import mount_of, picture


@pytest.fixture
def stranger():
    with httpx.Client(timeout=30, follow_redirects=True) as client:
        yield client


def zipped(answer):
    with zipfile.ZipFile(io.BytesIO(answer.content)) as archive:
        return {name: archive.read(name) for name in archive.namelist()}


def raw_get(client, link, rest):
    request = client.build_request("GET", link)
    request.url = request.url.copy_with(raw_path=request.url.raw_path + rest.encode())
    return client.send(request)


def test_a_visitor_gets_a_gallery_files_and_a_zip(ann, stranger):
    photo = picture(size=(3000, 2000))
    for name in ("a.jpg", "b.jpg", "day 2/c.jpg"):
        ann.upload(f"trip/{name}", photo)
    link = ann.link("trip")
    page = stranger.get(link)
    assert 'class="files grid"' in page.text
    assert "noindex" in page.headers["x-robots-tag"]
    assert "c.jpg" in stranger.get(f"{link}/files/day%202").text
    assert stranger.get(f"{link}/raw/a.jpg").content == photo
    assert Image.open(io.BytesIO(stranger.get(f"{link}/thumb/a.jpg?size=2048").content)).width == 2048
    assert zipped(stranger.get(f"{link}/zip")) == {
        "a.jpg": photo,
        "b.jpg": photo,
        "day 2/": b"",
        "day 2/c.jpg": photo,
    }
    assert link in ann.get(f"{ann.home}/trip?share").text, "its maker can copy it again"


def test_a_visitor_reaches_nothing_outside_the_folder(ann, cluster, stranger):
    for name in ("private/secret.jpg", "public/moved.jpg", "public/sub/deleted.txt"):
        ann.upload(name, picture())
    for text in (b"old secret", b"new"):
        ann.upload("public/kept.txt", text)
    (version,) = ann.versions("public/kept.txt")
    mount, link = mount_of(cluster, ann.name), ann.link("public")
    assert stranger.get(f"{link}/thumb/moved.jpg").status_code == 200
    (mount.path / "public/up").symlink_to("../private")
    (mount.path / "public/file.jpg").symlink_to(mount.path / "private/secret.jpg")
    (mount.path / "public/moved.jpg").rename(mount.path / "private/moved.jpg")
    mount.sync()
    ann.do("delete", "public/sub/deleted.txt")
    wait_until(lambda: "moved" not in stranger.get(link).text, 5, "the moved file has left the list")
    wait_until(lambda: "deleted.txt" not in stranger.get(f"{link}/files/sub").text, 5, "the file is deleted")
    for rest in (
        "/raw/../private/secret.jpg", "/raw/%2e%2e/private/secret.jpg", "/raw/..%2fprivate%2fsecret.jpg", "/files/up",
        "/raw/up/secret.jpg", "/zip/up", "/raw/file.jpg", "/thumb/file.jpg", "/thumb/up/secret.jpg", "/raw/moved.jpg",
        "/thumb/moved.jpg", "/files/.snapshots", "/zip/.snapshots", "/files/.Trash-0", "/raw/sub/deleted.txt",
        "/view/file.jpg", "/files/file.jpg", "/search?name=secret", "/trash", "/log",
    ):  # fmt: skip
        assert raw_get(stranger, link, rest).status_code in (401, 404), rest
    assert stranger.get(f"{link}/raw/kept.txt?item={version}").content == b"new"
    assert zipped(stranger.get(f"{link}/zip")) == {"kept.txt": b"new", "sub/": b""}
    assert "file.jpg" not in stranger.get(link).text
    assert stranger.put(f"{link}/raw/kept.txt", content=b"x").status_code == 404
    assert stranger.get(link.replace("/s/", "/l/")).status_code in (401, 404)


def test_a_link_does_not_pass_to_a_folder_that_takes_the_place_of_its_own(ann, cluster, stranger):
    ann.do("new-folder", name="public")
    ann.upload("private/secret", b"secret")
    mount, link = mount_of(cluster, ann.name), ann.link("public")
    os.rename(mount.path / "private", mount.path / "public")
    mount.sync()
    ann.get(f"/log/{ann.space}")  # which tells auth of replaced files
    wait_until(lambda: stranger.get(link).status_code == 404, 10, "the link has ended")
    assert stranger.get(f"{link}/raw/secret").status_code == 404


def test_a_password_guards_every_address_of_a_link(ann, stranger):
    ann.upload("trip/a.jpg", picture())
    link = ann.link("trip", password="open sesame")
    assert "a.jpg" not in stranger.get(link).text
    assert {
        stranger.get(f"{link}/{rest}").status_code
        for rest in ("raw/a.jpg", "view/a.jpg", "thumb/a.jpg", "zip")
    } == {401}
    assert "wrong" in stranger.post(link, data={"password": "guess"}).text
    assert httpx.get(f"{link}/zip", auth=("", "open sesame"), timeout=60).status_code == 200
    assert "a.jpg" in stranger.post(link, data={"password": "open sesame"}).text
    assert stranger.get(f"{link}/raw/a.jpg").content == picture()


def test_each_file_and_zip_counts_and_no_range_or_preview_escapes_the_limit(ann, stranger):
    for name in "ab":
        ann.upload(f"trip/{name}.jpg", picture(size=(1000, 500)))
    link, later = ann.link("trip", max_downloads="3"), {"range": "bytes=1-"}
    assert Image.open(io.BytesIO(stranger.get(f"{link}/thumb/a.jpg?size=2048").content)).width == 320
    known = {"if-none-match": stranger.get(f"{link}/raw/a.jpg").headers["etag"]}
    assert stranger.get(f"{link}/raw/a.jpg", headers=known).status_code == 304
    stranger.get(f"{link}/raw/a.jpg", headers=later)
    stranger.get(f"{link}/raw/b.jpg", headers=later)
    assert "2 of 3 downloads" in ann.get(f"{ann.home}/trip?share").text
    assert sorted(zipped(stranger.get(f"{link}/zip"))) == ["a.jpg", "b.jpg"]
    assert stranger.get(link).status_code == 404


def test_an_ended_link_looks_like_one_that_never_existed(ann, stranger):
    ann.upload("trip/a", b"a")
    link = ann.link("trip")
    assert stranger.get(f"{link}/raw/a").content == b"a"
    ann.do(
        "share",
        "trip",
        grant=re.search(r'name="grant" value="(\d+)"', ann.get(f"{ann.home}/trip?share").text)[1],
    )
    ended, never = stranger.get(f"{link}/raw/a"), stranger.get(f"{link[:-8]}AAAAAAAA")
    assert (ended.status_code, ended.text) == (404, never.text)


def test_the_last_day_ends_at_midnight_where_the_user_is(ann, cluster):
    ann.upload("trip/a", b"a")
    ann.link("trip", until="2099-12-31", offset="480")
    assert 'datetime="2100-01-01T08:00:00Z"' in ann.get(f"{ann.home}/trip?share").text
