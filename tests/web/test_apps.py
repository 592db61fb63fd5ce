"""Programs and apps of others: the WebDAV test suite litmus, and the client of Nextcloud."""

import io
import re
import subprocess
from collections.abc import Iterator

import httpx
from PIL import Image

from tests.fixtures.cluster import program, wait_until
from tests.fixtures.needs import needs
from tests.web.browsing import contents, mount_of

PART = b"0123456789" * 100_000
IDS = b"""<d:propfind xmlns:d="DAV:" xmlns:oc="http://owncloud.org/ns"><d:prop><oc:fileid/></d:prop></d:propfind>"""


@needs("litmus")
def test_litmus_finds_no_fault_in_webdav(ann, web_url, password, tmp_path):
    done = subprocess.run(
        ["litmus", f"{web_url}/dav/", ann.name, password],
        capture_output=True,
        text=True,
        timeout=120,
        cwd=tmp_path,
    )
    summaries = re.findall(r"of (\d+) tests run: (\d+) passed", done.stdout)
    assert len(summaries) == 5, done.stdout
    assert all(run == passed for run, passed in summaries), done.stdout


@needs("nextcloudcmd")
def test_two_folders_of_nextcloud_and_a_mount_become_equal(ann, cluster, synchronize, tmp_path):
    mount, desktop, laptop = mount_of(cluster, ann.name), tmp_path / "desktop", tmp_path / "laptop"
    (desktop / "deep" / "er").mkdir(parents=True)
    laptop.mkdir()
    (desktop / "deep" / "er" / "file").write_bytes(PART)
    synchronize(desktop)
    synchronize(laptop)
    assert contents(laptop) == {"deep/er/file": PART}
    wait_until((mount / "deep" / "er" / "file").exists, 10, "the mount shows the file")
    (mount / "deep" / "er" / "file").rename(mount / "deep" / "moved")  # only the etags above tell the clients
    (laptop / "new").write_bytes(b"new")
    mount.sync()
    for folder in (laptop, desktop, laptop):
        synchronize(folder)
    assert contents(desktop) == contents(laptop) == {"deep/moved": PART, "new": b"new"}
    assert contents(mount.path) == contents(desktop)


def test_a_file_in_parts_replaces_only_the_version_that_the_app_knows(ann, web_url, password):
    with httpx.Client(base_url=f"{web_url}/remote.php/dav", auth=(ann.name, password), timeout=30) as app:
        target = f"{web_url}/remote.php/dav/files/{ann.name}/plan"
        known = app.put(target, content=b"first").headers["oc-etag"]
        for expected, content in ((204, b"second"), (412, b"third")):
            app.request("MKCOL", f"/uploads/{ann.name}/web-2")
            for number in (1, 2, 3):
                app.put(f"/uploads/{ann.name}/web-2/{number}", content=content)
            assert app.delete(f"/uploads/{ann.name}/web-2/2").status_code == 204
            condition = {"if": f"<{target}> ([{known}])", "destination": target}
            for status in (expected, 404):  # a repeated request joins nothing
                moved = app.request("MOVE", f"/uploads/{ann.name}/web-2/.file", headers=condition)
                assert moved.status_code == status
        assert app.get(target).content == b"secondsecond"
        assert ann.listed() == ["plan"]


def test_a_large_file_arrives_in_parts(ann, web_url, password):
    with httpx.Client(base_url=f"{web_url}/remote.php/dav", auth=(ann.name, password), timeout=30) as app:
        upload, target = (
            f"/uploads/{ann.name}/web-1",
            f"{web_url}/remote.php/dav/files/{ann.name}/joined%20file",
        )
        assert app.request("MKCOL", upload).status_code == 201
        for number in (2, 1, 3):
            assert app.put(f"{upload}/{number}", content=bytes([number]) * 10 + PART).status_code == 201
        assert f"{upload}/3</d:href>" in app.request("PROPFIND", upload).text
        size = str(3 * (10 + len(PART)))
        headers = {"destination": target, "oc-total-length": size, "x-oc-mtime": "1700000000"}
        joined = app.request("MOVE", f"{upload}/.file", headers=headers)
        assert (joined.status_code, joined.headers["x-oc-mtime"]) == (201, "accepted")
        answer = app.get(target)
    assert answer.content == b"".join(bytes([number]) * 10 + PART for number in (1, 2, 3))
    assert answer.headers["last-modified"] == "Tue, 14 Nov 2023 22:13:20 GMT"


def test_a_part_that_arrives_after_the_end_of_its_upload_is_refused(ann, web_url, password):
    with httpx.Client(base_url=f"{web_url}/remote.php/dav", auth=(ann.name, password), timeout=30) as app:
        upload = f"/uploads/{ann.name}/web-3"
        assert app.request("MKCOL", upload).status_code == 201

        def body() -> Iterator[bytes]:
            yield PART
            assert app.delete(upload).status_code == 204
            yield PART

        assert app.put(f"{upload}/1", content=body()).status_code == 404


def test_an_app_gets_its_password_when_the_user_agrees(ann, web_url):
    with httpx.Client(base_url=web_url, headers={"user-agent": f"My phone {'x' * 80}"}, timeout=60) as app:
        begun = app.post("/index.php/login/v2").json()
        asked = {"token": begun["poll"]["token"]}
        assert app.post(begun["poll"]["endpoint"], data=asked).status_code == 404
        page = ann.get(begun["login"])
        assert "My phone" in page.text
        assert "can use your files now" in ann.post(begun["login"]).text
        given = app.post(begun["poll"]["endpoint"], data=asked).json()
        assert given["loginName"] == ann.name
        assert app.post(begun["poll"]["endpoint"], data=asked).status_code == 404  # only once
        user = app.get("/ocs/v1.php/cloud/user?format=json", auth=(ann.name, given["appPassword"])).json()
        assert user["ocs"]["data"]["id"] == ann.name


def test_a_phone_is_called_with_its_password(ann):
    ann.follow_redirects = False
    answer = ann.post("/index.php/login/flow")
    assert re.match(rf"nc://login/server:http://.*&user:{ann.name}&password:\S+$", answer.headers["location"])


def test_an_app_restores_deleted_files_and_earlier_versions(ann, web_url, password, cluster):
    ann.upload("a/letter.txt", b"first")
    program("cv", "snapshot", mount_of(cluster, ann.name).path, "first")  # keeps this state at once
    ann.upload("a/letter.txt", b"second")
    with httpx.Client(base_url=f"{web_url}/remote.php/dav", auth=(ann.name, password), timeout=30) as app:
        file = f"/files/{ann.name}/a/letter.txt"
        number = re.search(
            r"fileid>(\d+)<", app.request("PROPFIND", file, headers={"depth": "0"}, content=IDS).text
        )[1]
        versions = f"/versions/{ann.name}/versions/{number}"
        (version,) = re.findall(
            rf"<d:href>/remote.php/dav({versions}/\d+)<", app.request("PROPFIND", versions).text
        )
        assert app.get(version).content == b"first"
        assert app.request("MOVE", version).status_code == 201
        assert app.get(file).content == b"first"
        assert app.delete(file).status_code == 204
        trash = f"/trashbin/{ann.name}/trash"
        items = re.findall(
            rf"<d:href>/remote.php/dav({trash}/[^<]+)</d:href>", app.request("PROPFIND", trash).text
        )
        assert app.request("MOVE", items[0]).status_code == 201
        assert app.get(file).content == b"first"
        app.delete(file)
        assert app.delete(trash).status_code == 204
        assert "letter" not in app.request("PROPFIND", trash).text


def test_an_app_never_takes_a_file_of_another_space_for_an_own_one(ann, bob, web_url, password):
    """The numbers of files begin anew in each space."""
    ann.upload("own.jpg", photo("red"))
    bob.upload("shared/his.jpg", photo("blue"))
    bob.share("shared", ann.name)
    with httpx.Client(base_url=web_url, auth=(ann.name, password), timeout=30) as app:
        root, numbers = f"/remote.php/dav/files/{ann.name}", {}
        for path in ("", "/own.jpg", f"/shared ({bob.name})", f"/shared ({bob.name})/his.jpg"):
            answer = app.request("PROPFIND", root + path, headers={"depth": "0"}, content=IDS)
            assert answer.status_code == 207, path
            numbers[path] = re.search(r"fileid>(\d+)<", answer.text)[1]
        assert len(set(numbers.values())) == len(numbers)
        for path, color in (("/own.jpg", "red"), (f"/shared ({bob.name})/his.jpg", "blue")):
            preview = app.get("/index.php/core/preview", params={"fileId": numbers[path]})
            seen = Image.open(io.BytesIO(preview.content)).convert("RGB").getpixel((5, 5))
            assert seen[0 if color == "red" else 2] > 200
        assert app.get("/index.php/core/preview", params={"fileId": "99999"}).status_code == 404


def photo(color: str) -> bytes:
    """A picture of one color."""
    written = io.BytesIO()
    Image.new("RGB", (50, 50), color).save(written, "PNG")
    return written.getvalue()
