"""Requests as the apps for desktops and phones send them, also for odd names and times."""

import io
import os
import random
import zipfile
from email.utils import parsedate_to_datetime

import httpx
import pytest

from cloudverge_client.words.utf8names import for_apps, for_zip, from_apps
from tests.fixtures.cluster import program
from tests.fixtures.needs import needs
from tests.web.apps import App
from tests.web.browsing import contents, mount_of

ODD = (
    b"caf\xe9",
    b"caf\xe8",
    "caf\uefe9".encode(),
    b"\xff" * 255,
    b"\xff" * 254 + b"\xfe",
    b"a;b",
    "a\ue03bb".encode(),
)


@pytest.fixture
def app(ann):
    with App(ann) as app:
        yield app


def test_the_root_sends_the_desktop_app_to_the_page_to_sign_in(web_url):
    answer = httpx.get(web_url, follow_redirects=True, timeout=60)
    assert (answer.status_code, answer.url.path) == (200, "/sign-in")


def test_answers_have_the_form_that_apple_devices_and_gvfs_need(app):
    assert app.request("MKCOL", "/d").headers["oc-fileid"] == app.value("/d", "oc:id")
    first = app.find("/d", "nc:unknown", "oc:id").text.partition("</d:propstat>")[0]
    assert [
        each for each in ("<d:multistatus", "<d:response>", "<oc:id>", "200 OK") if each not in first
    ] == []
    app.put("/f", content=b"1")
    assert app.options("/f").status_code == 200


def test_clients_set_times_and_apps_see_only_times_that_they_accept(app):
    def seconds():
        listed = app.value("/f", "d:getlastmodified")
        assert listed == app.head("/f").headers["last-modified"]
        return parsedate_to_datetime(listed).timestamp()

    for sent, shown in (("1500000000.5", 1500000000), ("0", 1), ("-5", 1), ("5000000000", 2**32 - 2)):
        app.put("/f", content=b"1", headers={"x-oc-mtime": sent})
        assert seconds() == shown
    assert app.put("/f", content=b"2", headers={"x-oc-mtime": "soon"}).status_code == 400
    for name, sent, shown in (
        ("w:Win32LastModifiedTime", "Tue, 14 Nov 2023 22:13:20 GMT", 1700000000),
        ("lastmodified", "1600000000", 1600000000),
    ):
        change = f"<set><prop><{name}>{sent}</{name}></prop></set>"
        body = f'<propertyupdate xmlns="DAV:" xmlns:w="urn:schemas-microsoft-com:">{change}</propertyupdate>'
        app.request("PROPPATCH", "/f", content=body)
        assert seconds() == shown


def test_android_restores_each_version_by_its_time(app):
    for data in (b"1", b"2", b"3"):
        app.put("/caf%E9", content=data)
    times = app.versions("/caf%E9")
    named = [
        f"{at.rpartition('/')[0]}/{parsedate_to_datetime(time).timestamp():.0f}" for at, time in times.items()
    ]
    for address, data in zip(named, (b"2", b"1"), strict=True):
        assert app.request("MOVE", address).status_code == 201
        assert app.get("/caf%E9").content == data


def test_phones_open_the_trash_and_empty_it_without_harm_to_snapshots(cluster, ann, app):
    for path in ("a", "b", "d/inner"):
        ann.upload(path, path.encode())
    mount = mount_of(cluster, ann.name)
    program("cv", "snapshot", mount.path, "kept")
    ann.do("delete-selected", item=["a", "b", "d"])
    trash = f"{app.area('trashbin')}/trash/"
    assert len(set(app.members(trash).values())) == 3
    folder = next(at for at, name in app.members(trash, "nc:trashbin-filename").items() if name == "d")
    (inner,) = app.members(f"{folder}/")
    assert app.request("MOVE", inner).status_code == 201
    assert app.get("/d/inner").content == b"d/inner"
    assert app.delete(trash).status_code == 204
    assert app.members(trash) == {}
    assert contents(mount / ".snapshots/kept") == {"a": b"a", "b": b"b", "d/inner": b"d/inner"}


def test_names_of_any_bytes_get_different_utf8_names():
    choose, pieces = (
        random.Random(1),
        (b"a", b".", b"\\", b"\xee", b"\xbf", b"\xa9", b"\xe9", b"\xee\xbd\x9c"),
    )
    names = {b"".join(choose.choices(pieces, k=choose.choice((1, 3, 5, 255))))[:255] for _ in range(2000)}
    for form in (for_apps, for_zip):
        shown = {form(name).decode() for name in names}
        assert len(shown) == len(names)
        assert max(len(each.encode()) for each in shown) <= 255
    assert all(from_apps(for_apps(name)) == name for name in names if len(name) < 80)


@needs("nextcloudcmd")
def test_odd_names_are_synced_zipped_and_deleted_one_by_one(cluster, ann, synchronize, tmp_path):
    folder = mount_of(cluster, ann.name) / os.fsdecode(b"d\xe9")
    folder.mkdir()
    for name in ODD:
        (folder / os.fsdecode(name)).write_bytes(name)
    synchronize(tmp_path)
    assert sorted(contents(tmp_path).values()) == sorted(ODD)
    for name, data in contents(tmp_path).items():
        (tmp_path / name).write_bytes(data + b"+")
        os.utime(tmp_path / name, (1.7e9, 1.7e9))  # the client leaves young files for later
    (tmp_path / "d\uefe9/a\ue03bb").unlink()
    synchronize(tmp_path)
    assert contents(folder) == {os.fsdecode(name): name + b"+" for name in ODD[:-1]}
    (folder / "..\\up").write_bytes(b"up")
    packed = zipfile.ZipFile(io.BytesIO(ann.get(f"/zip/{ann.space}/d%E9").content))
    assert {packed.read(name) for name in packed.namelist()} == {b"up", *(name + b"+" for name in ODD[:-1])}
    assert "\\" not in "".join(packed.namelist())
    assert f"{ann.home}/d%E9/caf%E8" in ann.get(f"/search/{ann.space}?name=caf").text


def test_destinations_and_errors_can_have_any_bytes(ann, app):
    app.put("/f", content=b"1")
    for root in (f"{app.server}/dav/", str(app.base_url)):
        for name in ("caf%E9", "100%2541", "a%5Cb%3B%3F", "%EE%80%BB"):
            assert app.request("COPY", f"{root}f", headers={"destination": root + name}).status_code == 201
            assert ann.read(name).content == b"1"
            assert app.put(f"{root}{name}/below", content=b"").status_code == 409
            assert ann.read(f"{name}/%E9").status_code == 404
            assert app.delete(root + name).status_code == 204
    assert app.names() == ["f"]
