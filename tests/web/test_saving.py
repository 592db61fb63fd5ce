"""Saving over WebDAV: tags, conditions, what a file keeps, and what the history keeps."""

import hashlib
import os
import re
import socket
import subprocess
import zlib
from concurrent.futures import ThreadPoolExecutor

import httpx
import pytest

from tests.fixtures.cluster import program, wait_until
from tests.fixtures.needs import needs
from tests.web.apps import App
from tests.web.browsing import mount_of, tus_headers

LOCK = '<lockinfo xmlns="DAV:"><lockscope><exclusive/></lockscope><locktype><write/></locktype></lockinfo>'
BYTES = {"content-type": "application/offset+octet-stream"}


@pytest.fixture
def app(ann):
    with App(ann) as app:
        yield app


def test_a_tag_changes_with_the_contents_but_not_with_the_name_or_mode(cluster, ann, app):
    known = app.put("/a", content=b"AAAA").headers["etag"]
    mount = mount_of(cluster, ann.name)
    path = (mount / "a").rename(mount / "b")
    path.chmod(0o600)
    assert app.get("/b", headers={"if-none-match": known}).status_code == 304
    then = path.stat()
    path.write_text("BBBB")
    os.utime(path, ns=(then.st_atime_ns, then.st_mtime_ns))
    assert app.put("/b", content=b"stale", headers={"if-match": known}).status_code == 412
    assert app.get("/b", headers={"if-match": known}).status_code == 412
    assert app.get("/b", headers={"if-none-match": known}).content == b"BBBB"
    assert app.get("/b", headers={"range": "bytes=2-", "if-range": known}).content == b"BBBB"


@pytest.mark.parametrize(
    "client", [{"user-agent": "Mozilla/5.0 (Linux) mirall/3.7.3 (Nextcloud)"}, {"oc-conflict": "1"}]
)
def test_a_file_that_a_desktop_client_takes_for_new_replaces_nothing(app, client):
    tag = app.put("/copy", content=b"of the laptop", headers=client).headers["etag"]
    assert app.put("/copy", content=b"of the desktop", headers=client).status_code == 412
    assert app.get("/copy").content == b"of the laptop"
    assert app.put("/copy", content=b"edited", headers=client | {"if-match": tag}).status_code == 204


def test_only_one_of_several_conditional_changes_succeeds(ann, app):
    with App(ann, "second") as second, ThreadPoolExecutor(4) as pool:

        def race(method, path, **headers):
            def send(number):
                body = b"%d" % number if method == "PUT" else None
                return (app, second)[number % 2].request(
                    method, path.format(number), content=body, headers=headers
                )

            codes = [answer.status_code for answer in pool.map(send, range(4))]
            return sorted(codes), b"%d" % codes.index(min(codes))

        assert race("PUT", "/f", **{"if-none-match": "*"}) == ([201, 412, 412, 412], app.get("/f").content)
        for name, form in (("if-match", "{}"), ("if", f"<{app.base_url}f> ([{{}}])")):
            condition = {name: form.format(app.head("/f").headers["etag"])}
            assert race("PUT", "/f", **condition) == ([204, 412, 412, 412], app.get("/f").content)
        race("PUT", "/{}")
        for method in ("COPY", "MOVE"):
            found = race(method, "/{}", destination=f"{app.base_url}{method}", overwrite="F")
            assert found == ([201, 412, 412, 412], app.get(f"/{method}").content)


def test_conditions_hold_with_full_addresses_and_for_missing_files(app):
    address = f"{app.base_url}a%20b"
    tag = app.put(address, content=b"one").headers["etag"]
    token = app.request("LOCK", address, content=LOCK).headers["lock-token"].strip("<>")
    locked = {"if": f"<{address}> (<{token}>)"}
    assert app.put(address, content=b"two", headers=locked).status_code == 204
    assert app.request("UNLOCK", address, headers={"lock-token": f"<{token}>"}).status_code == 204
    assert app.put(address, content=b"late", headers=locked).status_code == 412
    assert app.delete(address, headers={"if": f"<{address}> ([{tag}])"}).status_code == 412
    app.put("/other", content=b"other")
    assert app.request("MOVE", "/other", headers=locked | {"destination": address}).status_code == 412
    assert app.get(address).content == b"two"
    for condition in ({"if-match": tag}, {"if-match": "*"}, {"if": f"(<{token}>)"}):
        assert app.put("/missing", content=b"x", headers=condition).status_code == 412
    assert app.names() == ["a b", "other"]


@pytest.mark.parametrize("address", ["/raw/{}/big", "/zip/{}"])
def test_a_download_ends_with_an_error_if_its_file_changes(ann, app, address):
    size, same_time = 40 << 20, {"x-oc-mtime": "1500000000"}
    app.put("/big", content=b"A" * size, headers=same_time)
    with ann.stream("GET", address.format(ann.space)) as answer:
        pieces = answer.iter_bytes()
        received = [next(pieces)]
        assert app.put("/big", content=b"B" * size, headers=same_time).status_code == 204
        # Until the browser's session knows of the change, the download can go on with the old version to its end.
        assert ann.get(f"/raw/{ann.space}/big", headers={"range": "bytes=0-0"}).content == b"B"
        with pytest.raises(httpx.RemoteProtocolError):
            received.extend(pieces)
    assert b"B" * 10 not in b"".join(received)


@needs("setfacl")
@pytest.mark.skipif(os.getuid() != 0, reason="needs root")
def test_a_saved_file_keeps_its_id_owner_attributes_and_links(cluster, ann, app):
    mount_of(cluster, ann.name).umount()
    mount = cluster.mount("-o", "preserve_owner,allow_other", user=ann.name)
    path = mount / "pay"
    path.write_text("before")
    os.link(path, mount / "link")
    for each in (path, mount.path):
        os.chown(each, 1000, 1001)
    os.setxattr(path, "user.tag", b"red")
    subprocess.run(["setfacl", "-m", "u:1234:rw,g::-,o::-", path], check=True)

    def facts():
        return path.stat()[:6], {name: os.getxattr(path, name) for name in os.listxattr(path)}

    before, known = facts(), app.value("/pay", "oc:id")
    for data in (b"a longer text", b"short", b""):
        assert app.put("/pay", content=data).headers["oc-fileid"] == known
        assert (path.read_bytes(), (mount / "link").read_bytes(), facts()) == (data, data, before)
    app.put("/new", content=b"")
    assert (mount / "new").stat()[4:6] == (1000, 1001)


def test_each_way_of_replacing_keeps_the_old_contents(ann, bob, app):
    ann.upload("d/f", b"first")
    ann.share("d", bob.name, rw="on")
    ann.upload("d/f", b"page")
    for data in (b"put 1", b"put 2"):
        app.put("/d/f", content=data, headers={"x-oc-mtime": "1500000000"})
    with App(bob) as guest:
        assert guest.put(f"/d ({ann.name})/f", content=b"guest").status_code == 204
    for method in ("COPY", "MOVE"):
        app.put("/source", content=method)
        assert (
            app.request(method, "/source", headers={"destination": f"{app.base_url}d/f"}).status_code == 204
        )
    kept = [app.get(address).content for address in app.versions("/d/f")]
    assert kept == [b"COPY", b"guest", b"put 2", b"put 1", b"page", b"first"]


def test_a_file_can_grow_to_nearly_the_whole_quota(cluster, ann, app):
    cluster.sql("update auth.spaces set quota_bytes = 1000000 where id = $1", int(ann.space))
    data = os.urandom(950_000)
    assert [app.put("/f", content=each).status_code for each in (b"small", data)] == [201, 204]
    assert app.put("/f", content=bytes(60_000)).status_code == 507
    assert ann.read("f").content == data


def test_damaged_and_incomplete_uploads_replace_nothing(app):
    for checksum in (f"SHA1:{hashlib.sha1(b'good').hexdigest()}", f"Adler32:{zlib.adler32(b'good'):08x}"):
        assert app.put("/f", content=b"good", headers={"oc-checksum": checksum}).is_success
        assert app.join("f", {1: b"go", 2: b"od"}, {"oc-checksum": checksum}) == 204
        assert app.put("/f", content=b"bad", headers={"oc-checksum": checksum}).status_code == 400
        assert app.join("f", {1: b"bad"}, {"oc-checksum": checksum}) == 400
    assert app.put("/f", content=b"", headers={"x-expected-entity-length": "5000"}).status_code == 400
    for parts in ({1: b"a", 3: b"c"}, {2: b"b"}, {"0-0": b"a", "5-5": b"b"}, {}):
        assert app.join("f", parts, {}) == 400
    assert app.join("f", {1: b"a"}, {"overwrite": "F"}) == 412
    assert app.get("/f").content == b"good"


def test_a_file_arrives_in_the_folder_that_has_its_path_at_the_end(ann, app):
    app.request("MKCOL", "/cur")

    def body():
        yield bytes(20 << 20)  # more than the sockets hold, so the server has begun
        app.request("MOVE", "/cur", headers={"destination": f"{app.base_url}old"})
        app.request("MKCOL", "/cur")
        yield b"end"

    begun = ann.post(f"/upload/{ann.space}", content=b"half", headers=tus_headers("cur/g", 8) | BYTES)
    assert app.put("/cur/f", content=body()).status_code == 201
    ann.patch(begun.headers["location"], content=b"rest", headers=BYTES | {"upload-offset": "4"})
    assert (app.names("/cur"), app.names("/old")) == (["f", "g"], [])
    assert app.get("/cur/g").content == b"halfrest"


def test_a_symlink_is_neither_shown_nor_replaced(cluster, ann, app):
    link = mount_of(cluster, ann.name) / "link"
    link.symlink_to("target")
    app.put("/f", content=b"1")
    assert app.request("PROPFIND", "/link", headers={"depth": "0"}).status_code == 404
    answers = [app.put("/link", content=b"1"), app.request("MKCOL", "/link"), ann.upload("link", b"1")]
    answers += [
        app.request(each, "/f", headers={"destination": f"{app.base_url}link"}) for each in ("COPY", "MOVE")
    ]
    assert [each.status_code for each in answers] == [409] * 5
    assert str(link.readlink()) == "target"


def test_the_folder_of_a_file_that_was_moved_by_a_link_gets_a_new_tag(cluster, ann, app):
    mount = mount_of(cluster, ann.name)
    subprocess.run(
        ["sh", "-c", "mkdir in out; echo 1 > in/f; ln in/f out/f; rm in/f"], cwd=mount.path, check=True
    )
    mount.sync()
    assert app.names("/out") == ["f"]
    before = app.value("/out", "d:getetag")
    (mount / "out/f").write_text("two")
    wait_until(lambda: app.value("/out", "d:getetag") != before, 30, "the folder has a new tag")


def test_the_changes_of_one_app_can_be_undone_by_its_name(cluster, ann, app):
    mount = mount_of(cluster, ann.name)
    with App(ann, "phone") as phone:
        for client, name in ((app, "a"), (phone, "b"), (app, "c")):
            client.put(f"/{name}", content=b"1")
    ann.upload("d", b"1")
    devices = program("cv", "devices", "--cluster", cluster.home, "--user", ann.name, "--json")
    program(
        "cv",
        "undo",
        mount.path,
        "--since",
        "1h",
        "--device",
        re.search('"(phone[^"]*)"', devices)[1],
        "--yes",
    )
    assert app.names() == ["a", "c", "d"]


@pytest.mark.parametrize("path", ["/upload/none", "/remote.php/webdav/f", "/s/none/raw/f", "/none"])
def test_an_answer_before_the_end_of_the_body_announces_that_the_connection_closes(ann, path):
    url = ann.base_url
    with socket.create_connection((url.host, url.port), timeout=30) as connection:
        connection.sendall(f"PUT {path} HTTP/1.1\r\nhost: {url.host}\r\ncontent-length: 9\r\n\r\n".encode())
        assert b"\r\nconnection: close\r\n" in connection.recv(65536).lower()
    assert "connection" not in ann.get("/sign-in").headers
