"""Attacks on the web page and its users: scripts in files and names, other sites, other people's files."""

import contextlib
import html

import httpx
import pytest

from tests.fixtures.accounts import PASSWORD
from tests.web.browsing import Visitor, tus_headers

SCRIPT = "<script>alert(1)</script>"


@pytest.fixture
def mallory(web_url):
    with Visitor(web_url) as visitor:
        yield visitor.sign_up()


@pytest.mark.parametrize("name", ["page.html", "drawing.svg", "feed.xml", "code.js", "plain.txt", "unknown"])
def test_scripts_in_files_do_not_run(ann, name):
    ann.upload(name, SCRIPT.encode())
    answer = ann.read(name)
    assert "sandbox" in answer.headers["content-security-policy"]
    assert "default-src 'none'" in answer.headers["content-security-policy"]
    assert answer.headers["x-content-type-options"] == "nosniff"
    assert "script" not in answer.headers["content-type"]
    assert "html" not in answer.headers["content-type"] or answer.headers["content-disposition"].startswith(
        "attachment"
    )


def test_scripts_in_names_and_texts_are_shown_as_text(ann):
    name = f'"{SCRIPT.replace("/", "")}.md'
    ann.upload(name, f"{SCRIPT}\n\n[click](javascript:alert(1))".encode())
    folder, file = (
        ann.get(ann.home).text,
        ann.get(f"{ann.home}/{httpx.URL('/' + name).raw_path[1:].decode()}").text,
    )
    for page in (folder, file):
        assert html.escape("<script>alert") in page
        assert "<script>alert" not in page
    assert "javascript:" not in file.replace("[click](javascript:", "")


def test_other_sites_cannot_use_the_cookie_of_a_user(ann):
    ann.upload("precious", b"data")
    for origin in ("https://evil.example", "null", ""):
        answer = ann.post(ann.home, data={"do": "delete", "item": "precious"}, headers={"origin": origin})
        assert answer.status_code == 403
    assert ann.listed() == ["precious"]


def test_other_sites_cannot_sign_a_user_in(web_url):
    form = {"user": "mallory", "password": PASSWORD}
    assert (
        httpx.post(
            f"{web_url}/sign-in", data=form, headers={"origin": "https://evil.example"}, timeout=60
        ).status_code
        == 403
    )


def test_spaces_of_others_look_like_spaces_that_do_not_exist(ann, mallory):
    ann.upload("secret.txt", b"secret")
    upload = ann.post(f"/upload/{ann.space}", headers={"upload-length": "5", "upload-metadata": "path YQ=="})
    for route in (
        "/files/{}",
        "/files/{}/secret.txt",
        "/raw/{}/secret.txt",
        "/zip/{}",
        "/trash/{}",
        "/watch/{}?seq=1",
    ):
        theirs, missing = (mallory.get(route.format(space)) for space in (ann.space, "999999999"))
        assert theirs.status_code == missing.status_code in (403, 404), route
        assert theirs.text == missing.text
    assert mallory.head(upload.headers["location"]).status_code == 404


@pytest.mark.parametrize("path", ["%2e%2e/x", "a%2fb", "x%00y", "..%2f..%2fetc%2fpasswd", ".snapshots/../x"])
def test_paths_cannot_leave_the_space(ann, path):
    request = ann.build_request("GET", ann.home)
    request.url = request.url.copy_with(raw_path=f"{ann.home}/{path}".encode())
    assert ann.send(request).status_code == 404


def test_signing_in_leads_only_to_our_own_pages(web_url, ann):
    for target in ("//evil.example", "https://evil.example", "/\\evil.example", "javascript:alert(1)"):
        with Visitor(web_url, ann.name) as again:
            again.follow_redirects = False
            answer = again.post("/sign-in", data={"user": ann.name, "password": PASSWORD, "next": target})
            assert answer.headers["location"] == "/"


def test_without_a_sign_in_nothing_is_shown(web_url, ann):
    with httpx.Client(base_url=web_url, timeout=60) as stranger:
        for route in (ann.home, f"/raw/{ann.space}/x", "/devices", "/nothing"):
            assert stranger.get(route).status_code == 401
            assert stranger.get(route, headers={"accept": "text/html"}).status_code == 303


def test_a_damaged_request_ends_only_its_connection(web_url, ann):
    upgrade = {"connection": "Upgrade, HTTP2-Settings", "upgrade": "h2c", "http2-settings": "x"}
    for _ in range(3):
        with contextlib.suppress(httpx.HTTPError):
            httpx.get(web_url, headers=upgrade, timeout=5)
    assert ann.listed() == []


def test_a_refused_upload_gets_its_answer_and_blocks_nothing(web_url, ann):
    closed = (
        httpx.WriteError,
        httpx.ReadError,
        httpx.RemoteProtocolError,
    )  # the server closes while we still send
    for _ in range(3):
        with contextlib.suppress(*closed):
            assert httpx.put(f"{web_url}/dav/x", content=bytes(5_000_000), timeout=10).status_code == 401
    headers = tus_headers("short", 10) | {"content-type": "application/offset+octet-stream"}
    headers["connection"] = "close"  # else the next request can meet the server's closing
    with contextlib.suppress(*closed):
        assert ann.post(f"/upload/{ann.space}", content=bytes(5_000_000), headers=headers).status_code == 400
    assert ann.listed() == []


def test_a_link_on_another_page_cannot_sign_a_user_in(web_url):
    answer = httpx.get(f"{web_url}/enter?code=x", headers={"sec-fetch-site": "cross-site"}, timeout=60)
    assert "set-cookie" not in answer.headers


def test_small_requests_do_not_occupy_the_server(web_url, ann):
    many = "a&" * 500_000
    assert httpx.post(f"{web_url}/sign-in", content=many, timeout=60).status_code == 413
    assert ann.post(ann.home, content=many).status_code == 400
    tables = ("|a" * 256 + "|\n" + "|-" * 256 + "|\n" + "a\n" * 200 + "\n") * 20
    ann.upload("tables.md", tables.encode())
    page = ann.get(f"{ann.home}/tables.md")
    assert page.status_code == 200
    assert "|a|a|a" in page.text, "a million cells were made"
