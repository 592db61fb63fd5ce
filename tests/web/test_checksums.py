"""``oc:checksums`` has what the server has verified, and never outlasts the contents."""

import hashlib
import os
from xml.etree import ElementTree

import pytest

from cloudverge_web.dav.checksumstore import ChecksumStore
from tests.fixtures.cluster import wait_until
from tests.web.apps import DECLARED, PREFIXES, App
from tests.web.browsing import mount_of
from tests.web.test_editing import Editor

CHECKSUM = "oc:checksums/oc:checksum"


def sha1(data):
    return f"SHA1:{hashlib.sha1(data, usedforsecurity=False).hexdigest()}"


@pytest.fixture
def app(ann):
    with App(ann) as made:
        yield made


def put(app, name, data):
    assert app.put(f"/{name}", content=data, headers={"oc-checksum": sha1(data)}).is_success


def listed(app, name):
    """The checksum of a file, which must be the same in its folder's list as when it is asked for alone."""
    found = set()
    for path, depth in (("/", "1"), (f"/{name}", "0")):
        for entry in ElementTree.fromstring(app.find(path, "oc:checksums", depth=depth).content):
            if entry.findtext("d:href", "", PREFIXES).endswith(f"/{name}"):
                found.add(entry.findtext(f".//{CHECKSUM}", "", PREFIXES))
    (text,) = found
    return text


def test_plain_and_chunked_uploads_have_their_checksums_also_after_a_copy_and_a_rename(app):
    put(app, "plain", b"pay 100")
    put(app, "empty", b"")
    put(app, "parts", b"the former contents")
    assert app.join("parts", {1: b"pay ", 2: b"900"}, {"oc-checksum": sha1(b"pay 900")}) == 204
    assert [listed(app, name) for name in ("plain", "empty", "parts")] == [
        sha1(each) for each in (b"pay 100", b"", b"pay 900")
    ]
    app.request("COPY", "/plain", headers={"destination": f"{app.base_url}parts"})
    app.request("MOVE", "/plain", headers={"destination": f"{app.base_url}moved"})
    assert listed(app, "parts") == listed(app, "moved") == sha1(b"pay 100")


def test_a_client_cannot_give_a_file_the_checksum_of_other_contents(app):
    put(app, "a", b"pay 100")
    wrong = sha1(b"pay 900")
    assert app.put("/a", content=b"pay 500", headers={"oc-checksum": wrong}).status_code == 400
    assert app.join("a", {1: b"pay 500"}, {"oc-checksum": wrong}) == 400
    app.put("/b", content=b"pay 500", headers={"oc-checksum": "CRC99:1234"})
    value = f"<oc:checksums><oc:checksum>{wrong}</oc:checksum></oc:checksums>"
    body = f"<d:propertyupdate {DECLARED}><d:set><d:prop>{value}</d:prop></d:set></d:propertyupdate>"
    for name in ("a", "b"):  # rclone sends this with each new time, and fails unless it is accepted
        assert b"200 OK" in app.request("PROPPATCH", f"/{name}", content=body).content
        assert wrong not in app.request("PROPFIND", f"/{name}", headers={"depth": "0"}).text
    assert (listed(app, "a"), listed(app, "b")) == (sha1(b"pay 100"), "")


def test_a_checksum_ends_with_a_save_on_the_page_and_returns_with_the_version(ann, app):
    for save in (
        lambda: app.put("/a.txt", content=b"pay 900"),
        lambda: ann.upload("a.txt", b"pay 900"),
        lambda: Editor(ann, "a.txt").save("pay 900"),
    ):
        put(app, "a.txt", b"pay 100")
        save()
        assert (app.get("/a.txt").content, listed(app, "a.txt")) == (b"pay 900", "")
    put(app, "b.txt", b"pay 100")
    put(app, "b.txt", b"pay 500")
    (version,) = app.versions("/b.txt")
    assert app.request("MOVE", version).status_code == 201
    assert (app.get("/b.txt").content, listed(app, "b.txt")) == (b"pay 100", sha1(b"pay 100"))


def test_a_checksum_ends_with_a_change_of_a_mount_that_keeps_size_and_time(cluster, ann, app):
    put(app, "a", b"pay 100")
    path = mount_of(cluster, ann.name).path / "a"
    before = path.stat()
    stored = f'<checksums xmlns="http://owncloud.org/ns"><checksum>{sha1(b"pay 100")}</checksum></checksums>'
    os.setxattr(path, "user.dav.{http://owncloud.org/ns}checksums", stored.encode())  # as releases stored it
    with path.open("r+b") as file:
        file.write(b"pay 9")
    os.utime(path, ns=(before.st_atime_ns, before.st_mtime_ns))
    wait_until(lambda: app.get("/a").content == b"pay 900", 20, "the app reads the change")
    assert listed(app, "a") == ""


@pytest.mark.trio
async def test_checksums_outlast_a_restart_and_only_the_newest_are_kept(tmp_path):
    store = ChecksumStore(tmp_path, most=3)
    for key in (b"a", b"b", b"c"):
        await store.add(key, {"SHA1": key.hex()})
    await store.add(b"c", {"MD5": "00"})
    assert await ChecksumStore(tmp_path).find([b"a", b"b", b"c"]) == {b"b": "SHA1:62", b"c": "MD5:00 SHA1:63"}


@pytest.mark.trio
async def test_a_damaged_store_lists_nothing_and_begins_again(tmp_path):
    (tmp_path / "checksums.sqlite").write_bytes(b"no database" * 100)
    store = ChecksumStore(tmp_path)
    assert await store.find([b"a"]) == {}
    await store.add(b"a", {"SHA1": "01"})
    assert await store.find([b"a"]) == {b"a": "SHA1:01"}
