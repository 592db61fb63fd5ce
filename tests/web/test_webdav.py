"""WebDAV requests that are unusual, but occur: odd names, moves that must not work, folders as they change."""

import os
import re
from collections.abc import Iterator
from xml.etree import ElementTree

import httpx
import pytest

from tests.fixtures.cluster import wait_until
from tests.web.browsing import mount_of


@pytest.fixture
def dav(ann, web_url, password) -> Iterator[httpx.Client]:
    """A WebDAV client of Ann."""
    with httpx.Client(base_url=f"{web_url}/dav", auth=(ann.name, password), timeout=30) as client:
        yield client


def listed(dav: httpx.Client, path: str = "/") -> list[str]:
    """The addresses below a folder."""
    answer = dav.request("PROPFIND", path, headers={"depth": "1"})
    assert answer.status_code == 207, answer.text
    return re.findall(r"<(?:\w+:)?href>/dav/([^<]+)</", answer.text)


def tag(dav: httpx.Client) -> str:
    """The tag of the top folder."""
    return re.search(r"getetag>([^<]+)<", dav.request("PROPFIND", "/", headers={"depth": "0"}).text)[1]


def test_files_keep_names_with_any_characters(ann, dav, cluster):
    dav.put("/plain", content=b"1")
    name = "what; is this? 100% #1.txt"
    target = (
        str(dav.base_url)
        + httpx.URL("/")
        .join(name.replace("%", "%25").replace("?", "%3F").replace("#", "%23"))
        .raw_path.decode()
    )
    assert dav.request("MOVE", "/plain", headers={"destination": target}).status_code == 201
    assert ann.listed() == [name]
    mount = mount_of(cluster, ann.name)
    (mount.path / os.fsdecode(b"caf\xe9")).write_bytes(b"latin")
    wait_until(lambda: "caf%E9" in listed(dav), 10, "the name that is not UTF-8 is listed")
    assert dav.get("/caf%E9").content == b"latin"


def test_files_whose_names_are_not_utf8_can_be_changed_and_no_other_is_deleted(ann, dav, cluster):
    mount = mount_of(cluster, ann.name)
    for name in (b"caf\xe9", "caf\ufffd".encode()):
        (mount.path / os.fsdecode(name)).write_bytes(b"1")
    wait_until(lambda: len(listed(dav)) == 2, 10, "both files are listed")
    assert dav.put("/caf%E9", content=b"2").status_code == 204
    assert dav.get("/caf%E9").content == b"2"
    assert dav.delete("/caf%E9").status_code == 204
    assert listed(dav) == ["caf%EF%BF%BD"]
    assert dav.delete("/caf%E9").status_code == 404


def test_a_name_can_have_a_line_break(ann, dav):
    assert dav.put("/two%0Alines", content=b"1").status_code == 201
    assert dav.get("/two%0Alines").content == b"1"
    assert ann.read("two%0Alines").content == b"1"


def test_a_name_with_control_characters_does_not_spoil_a_list(ann, dav, web_url):
    assert dav.put("/bell%07.txt", content=b"1").status_code == 201
    found = dav.request("PROPFIND", "/", headers={"depth": "1"})
    assert len(ElementTree.fromstring(found.content)) == 2
    dav.delete("/bell%07.txt")
    trash = dav.request("PROPFIND", f"{web_url}/remote.php/dav/trashbin/{ann.name}/trash")
    assert len(ElementTree.fromstring(trash.content)) == 2


def test_nothing_can_replace_the_folder_that_it_is_in(ann, dav):
    ann.upload("a/b/file", b"1")
    for method in ("MOVE", "COPY"):
        assert dav.request(method, "/a/b", headers={"destination": f"{dav.base_url}a"}).status_code >= 400
    assert ann.read("a/b/file").content == b"1"


def test_the_tag_of_a_folder_changes_with_everything_below_it(ann, dav, cluster):
    ann.upload("deep/er/file", b"1")
    seen = [tag(dav)]
    assert tag(dav) == seen[0]
    for change in (
        lambda: ann.upload("deep/er/file", b"2"), lambda: ann.do("delete", "deep/er/file"), lambda:
        ann.post(f"/trash/{ann.space}", data={"item": re.search(r'name="item" value="([^"]*)"',
        ann.get(f"/trash/{ann.space}").text)[1]}),
    ):  # fmt: skip
        change()
        seen.append(tag(dav))
    mount = mount_of(cluster, ann.name)
    (mount / "deep" / "er" / "file").write_bytes(b"3")
    wait_until(lambda: tag(dav) not in seen, 10, "the tag has changed after a change on a mount")
    assert len(set(seen)) == 4


def test_a_whole_tree_is_not_listed_at_once_and_the_last_slash_may_be_missing(dav, web_url):
    assert dav.request("PROPFIND", "/").status_code == 403
    assert dav.request("PROPFIND", f"{web_url}/dav", headers={"depth": "0"}).status_code == 207


def test_shared_folders_have_the_name_of_their_owner_and_never_take_the_place_of_others(
    ann, bob, dav, cluster
):
    for owner in (bob, ann):
        owner.upload("photos/cat", b"miau")
    bob.share("photos", ann.name, rw="on")
    wait_until(lambda: len(listed(dav)) == 2, 10, "the shared folder is listed")
    assert set(listed(dav)) == {"photos/", f"photos%20({bob.name})/"}
    ann.do("delete", "photos")
    assert dav.put("/photos/private", content=b"1").status_code == 409
    before = tag(dav)
    mount = mount_of(cluster, bob.name)
    (mount / "photos" / "cat").write_bytes(b"MIAU")  # in place: the change names only the file
    wait_until(lambda: tag(dav) != before, 10, "the tag of the root has changed after a change in it")
    bob.do("delete", "photos")
    wait_until(lambda: listed(dav) == [], 15, "a deleted folder is not listed any more")


def test_a_symlink_is_no_file_for_apps(ann, dav, cluster):
    mount = mount_of(cluster, ann.name)
    (mount / "link").symlink_to("/etc/passwd")
    ann.upload("file", b"1")
    wait_until(lambda: "link" in ann.listed(), 10, "the page shows the symlink")
    assert listed(dav) == ["file"]
    assert dav.get("/link").status_code == 404


def test_users_cannot_fill_the_memory_with_locks(dav):
    lock = (
        '<lockinfo xmlns="DAV:"><lockscope><exclusive/></lockscope><locktype><write/></locktype>{}</lockinfo>'
    )
    assert dav.request("LOCK", "/x", content=lock.format(f"<owner>{'x' * 5000}</owner>")).status_code >= 400
    assert dav.request("LOCK", "/x", content=lock.format("<owner>me</owner>")).status_code in (200, 201)


def test_all_properties_of_folders_can_be_listed_at_the_address_of_nextcloud(dav, web_url):
    found = dav.request("PROPFIND", f"{web_url}/remote.php/webdav/", headers={"depth": "1"})
    assert found.status_code == 207


def test_windows_finds_webdav_from_the_root_of_the_server(web_url):
    answer = httpx.options(f"{web_url}/", follow_redirects=True, timeout=60)
    assert answer.url.path == "/dav/"
    assert answer.status_code == 401
    assert answer.headers["www-authenticate"].startswith("Basic ")


def test_a_destination_with_dots_is_refused(ann, dav, web_url):
    ann.upload("a/file", b"1")
    ann.upload("x", b"2")
    for method in ("MOVE", "COPY"):
        answer = dav.request(method, "/x", headers={"destination": f"{web_url}/dav/a/.."})
        assert answer.status_code in (400, 403, 404), answer.text
    assert ann.listed() == ["a", "x"]


def test_a_copy_that_fails_leaves_the_old_file_in_its_place(ann, dav, web_url, cluster):
    mount = mount_of(cluster, ann.name)
    (mount / "new").mkdir()
    os.mkfifo(mount / "new" / "pipe")  # cannot be copied
    mount.sync()
    ann.upload("old", b"old")
    wait_until(lambda: "new" in ann.listed(), 10, "the page shows the folder")
    assert dav.request("COPY", "/new", headers={"destination": f"{web_url}/dav/old"}).status_code >= 400
    assert ann.listed() == ["new", "old"]
    assert dav.get("/old").content == b"old"
    assert dav.request("COPY", "/old", headers={"destination": f"{web_url}/dav/new"}).status_code == 204
    assert dav.get("/new").content == b"old"
