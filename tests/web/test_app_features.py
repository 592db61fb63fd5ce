"""Sharing, search, favourites, previews, sizes and locks, with the requests that the apps' sources make."""

import io
import secrets
from xml.etree import ElementTree

import httpx
import pytest
from PIL import Image

from cloudverge_web.nextcloud.chunks import UPLOADS_MAX
from tests.fixtures.accounts import PASSWORD
from tests.fixtures.cluster import wait_until
from tests.web.apps import DECLARED, PREFIXES, App
from tests.web.browsing import Visitor, picture

SHARES = "/ocs/v2.php/apps/files_sharing/api/v1/shares"
LOCK = '<lockinfo xmlns="DAV:"><lockscope><exclusive/></lockscope><locktype><write/></locktype></lockinfo>'


@pytest.fixture
def app(ann):
    with App(ann) as made:
        yield made


@pytest.fixture
def guest(ann, bob):
    """An app of Bob, who may change Ann's folder "shared", and its address."""
    ann.upload("top/shared/plan", b"plan")
    ann.share("top/shared", bob.name, rw="1")
    with App(bob) as made:
        yield made, f"/shared ({ann.name})"


def ocs(app, method, route, **fields):
    given = {"params" if method == "GET" else "data": fields}
    return app.request(method, app.server + route, headers={"accept": "application/json"}, **given).json()[
        "ocs"
    ]


def names(answer):
    assert answer.status_code == 207, answer.text
    return [
        each.findtext(".//d:displayname", "", PREFIXES) for each in ElementTree.fromstring(answer.content)
    ]


def search(app, where, scope=""):
    body = f"""<d:searchrequest {DECLARED}><d:basicsearch><d:from><d:scope><d:href>/files/{app.user}{scope}</d:href>
        </d:scope></d:from><d:where>{where}</d:where></d:basicsearch></d:searchrequest>"""
    return names(app.request("SEARCH", f"{app.server}/remote.php/dav", content=body))


def compare(operator, name, value):
    return f"<d:{operator}><d:prop><{name}/></d:prop><d:literal>{value}</d:literal></d:{operator}>"


def test_an_app_makes_changes_and_deletes_a_link(ann, app):
    ann.upload("trip/a", b"a")
    made = ElementTree.fromstring(
        app.post(app.server + SHARES, data={"path": "/trip/", "shareType": "3"}).content
    )
    assert (made.findtext("meta/statuscode"), made.findtext("data/item_type")) == ("200", "folder")
    url, own = made.findtext("data/url"), f"{SHARES}/{made.findtext('data/id')}"
    assert httpx.get(f"{url}/raw/a", timeout=60).content == b"a"
    assert app.value("/trip", "oc:share-types") == ""
    assert b"share-type>3<" in app.find("/trip", "oc:share-types", depth="0").content
    ocs(app, "PUT", own, password="open sesame", expireDate="2099-01-31", permissions="1", note="")
    (listed,) = ocs(app, "GET", SHARES, path="/", subfiles="true")["data"]
    assert (listed["url"], listed["expiration"], listed["path"]) == (url, "2099-01-31 00:00:00", "/trip")
    assert httpx.get(f"{url}/raw/a", timeout=60).status_code == 401
    for unknown in ({"permissions": "15"}, {"hideDownload": "true"}):
        assert ocs(app, "PUT", own, **unknown)["meta"]["status"] == "failure"
    ocs(app, "DELETE", own)
    assert httpx.get(url, timeout=60).status_code == 404


def test_an_app_shares_a_folder_and_changes_the_right_to_it(ann, bob, app):
    ann.upload("docs/a", b"a")
    (offered,) = ocs(app, "GET", SHARES.replace("shares", "sharees"), search=bob.name.upper())["data"][
        "exact"
    ]["users"]
    own = f"{SHARES}/{ocs(app, 'POST', SHARES, path='/docs', **offered['value'])['data']['id']}"
    with App(bob) as his:
        path = f"/docs ({ann.name})"
        assert [each["path"] for each in ocs(his, "GET", SHARES, shared_with_me="true")["data"]] == [path]
        assert his.put(f"{path}/b", content=b"b").status_code == 403
        assert ocs(his, "PUT", own, permissions="31")["meta"]["statuscode"] == 404
        ocs(app, "PUT", own, permissions="31")
        wait_until(lambda: his.put(f"{path}/b", content=b"b").is_success, 20, "Bob may write")
        assert "R" not in his.value(path, "oc:permissions")
        ocs(app, "PUT", own, permissions="1")
        wait_until(lambda: his.put(f"{path}/c", content=b"c").status_code == 403, 20, "Bob may not write")
    assert ocs(app, "POST", SHARES, path="/docs/a", **offered["value"])["data"]["item_type"] == "file"
    ann.post("/teams", data={"do": "create", "name": "Visitors"})
    found = ocs(app, "GET", SHARES.replace("shares", "sharees"), search="visit")["data"]
    assert found["users"] == [offered]
    assert ocs(app, "POST", SHARES, path="/docs", **found["groups"][0]["value"])["data"]["share_type"] == 1


def test_apps_find_names_media_and_recent_files_in_all_places(ann, guest):
    his, shared = guest
    for path, at_s in ((f"{shared}/Ärzte.jpg", 3000), ("/film.mp4", 2000), ("/ärzte.txt", 1000)):
        his.put(path, content=b"x", headers={"x-oc-mtime": str(at_s)})
    ann.upload("top/ärzte outside.jpg", b"x")
    assert "SEARCH" in his.options(f"{his.server}/remote.php/dav").headers["allow"]
    by_name = compare("like", "d:displayname", "%arzte%")
    assert search(his, by_name) == ["Ärzte.jpg", "ärzte.txt"]
    assert search(his, by_name, shared) == ["Ärzte.jpg"]
    media = "".join(compare("like", "d:getcontenttype", f"{kind}/%") for kind in ("image", "video"))
    assert search(his, f"<d:or>{media}</d:or>") == ["Ärzte.jpg", "film.mp4"]
    times = compare("gt", "d:getlastmodified", "1970-01-01T00:16:40Z") + compare(
        "lt", "d:getlastmodified", 3000
    )
    assert search(his, f"<d:and>{times}</d:and>") == ["film.mp4"]
    number = his.value(f"{shared}/Ärzte.jpg", "oc:fileid")
    assert search(his, compare("eq", "oc:fileid", number)) == ["Ärzte.jpg"]
    entries = ocs(his, "GET", "/ocs/v2.php/search/providers/files/search", term="ARZTE jpg")["data"][
        "entries"
    ]
    assert [each["attributes"] for each in entries] == [{"fileId": number, "path": f"{shared}/Ärzte.jpg"}]


def test_favourites_belong_to_one_user_and_follow_a_rename(app, guest):
    his, shared = guest

    def mark(path, value):
        change = f"<d:set><d:prop><oc:favorite>{value}</oc:favorite></d:prop></d:set>"
        body = f"<d:propertyupdate {DECLARED}>{change}</d:propertyupdate>"
        assert b"200 OK" in his.request("PROPPATCH", path, content=body).content

    mark(f"{shared}/plan", 1)
    app.request("MOVE", "/top/shared/plan", headers={"destination": f"{app.base_url}top/shared/new"})
    rules = "<oc:filter-rules><oc:favorite>1</oc:favorite></oc:filter-rules>"
    report = f"<oc:filter-files {DECLARED}>{rules}</oc:filter-files>"
    wait_until(lambda: names(his.request("REPORT", "/", content=report)) == ["new"], 10, "the rename is seen")
    assert list(his.members(shared, "oc:favorite").values()) == ["1"]
    assert search(app, compare("eq", "oc:favorite", "yes")) == []
    mark(f"{shared}/new", 0)
    assert search(his, compare("eq", "oc:favorite", "yes")) == []


def test_folders_have_their_sizes_and_pictures_previews_of_the_wanted_size(ann, app, guest):
    his, shared = guest
    photo = picture(size=(3000, 1500))
    ann.upload("top/deep/a.jpg", photo)
    wait_until(
        lambda: app.value("/top", "oc:size") == str(len(photo) + 4), 10, "the size is that of both files"
    )
    assert his.value(shared, "oc:size") == "4"
    app.put("/top/deep/b", content=b"12345")
    assert sorted(map(int, app.members("/top", "oc:size").values())) == [4, len(photo) + 5]
    assert sorted(app.members("/top/deep", "nc:has-preview").values()) == ["false", "true"]
    preview = app.get(f"{app.server}/index.php/core/preview.png?file=/top/deep/a.jpg&x=1080&y=2400")
    assert Image.open(io.BytesIO(preview.content)).size == (2048, 1024)


def test_a_lock_holds_against_other_users_and_the_page(ann, bob, app, guest):
    his, shared = guest
    token = his.request("LOCK", f"{shared}/plan", content=LOCK).headers["lock-token"]
    refused = app.put("/top/shared/plan", content=b"Ann's")
    assert (refused.status_code, f"{bob.name} has locked" in refused.text) == (423, True)
    assert app.request("LOCK", "/top/shared/plan", content=LOCK).status_code == 423
    assert app.delete("/top").status_code == 423
    assert ann.upload("top/shared/plan", b"Ann's").status_code == 423
    assert "has locked" in ann.do("delete", "top").text
    assert app.put("/top/shared/other", content=b"free").status_code == 201
    assert his.put(f"{shared}/plan", content=b"Bob's", headers={"if": f"({token})"}).is_success
    his.request("UNLOCK", f"{shared}/plan", headers={"lock-token": token})
    token = app.request("LOCK", "/top/shared", content=LOCK).headers["lock-token"]
    assert his.put(f"{shared}/new", content=b"Bob's").status_code == 423
    app.request("UNLOCK", "/top/shared", headers={"lock-token": token})
    assert his.put(f"{shared}/new", content=b"Bob's").status_code == 201


def test_parts_count_for_the_space_of_their_destination(cluster, ann, bob, guest):
    his, shared = guest
    cluster.sql("update auth.spaces set quota_bytes = 1000 where id = $1", int(bob.space))
    with App(bob, "another app") as limited:
        upload, to = f"{limited.area('uploads')}/big", {"destination": f"{limited.base_url}{shared[1:]}/big"}
        limited.request("MKCOL", upload, headers=to)
        assert limited.put(f"{upload}/1", content=bytes(2_000_000)).status_code == 201
        assert limited.request("MOVE", f"{upload}/.file", headers=to).status_code == 201
        refused = limited.put("/big", content=bytes(30_000_000))
    assert len(ann.read("top/shared/big").content) == 2_000_000
    assert refused.status_code == 507
    assert "quota" in ElementTree.fromstring(refused.content).findtext("{http://sabredav.org/ns}message")
    copied = his.request("COPY", f"{shared}/plan", headers={"destination": f"{his.base_url}plan"})
    assert "between spaces" in ElementTree.fromstring(copied.content).findtext(
        "{http://sabredav.org/ns}message"
    )


def test_abandoned_uploads_make_room_for_new_ones(app):
    made = [
        app.request("MKCOL", f"{app.area('uploads')}/{number}").status_code
        for number in range(UPLOADS_MAX + 1)
    ]
    assert set(made) == {201}
    assert [app.find(f"{app.area('uploads')}/{number}").status_code for number in (0, 1)] == [404, 207]


def test_removing_the_account_from_an_app_ends_its_password(ann, app):
    assert app.delete(f"{app.server}/ocs/v2.php/core/apppassword").status_code == 200
    assert app.find("/").status_code == 401
    assert "<strong>an app" not in ann.get("/devices").text


def test_small_requests_of_webdav_and_tus_get_the_answers_of_their_standards(ann, app):
    app.put("/a", content=b"a")
    assert app.request("PROPFIND", "/a").status_code == 207
    assert httpx.get(f"{app.server}/dav/a", headers={"accept": "text/html"}, timeout=60).status_code == 401
    assert ann.options(f"/upload/{ann.space}").headers["tus-version"] == "1.0.0"


def test_an_e_mail_address_is_a_name_in_any_case(cluster, web_url):
    name = f"jose+{secrets.token_hex(3)}@example.org"
    with Visitor(web_url, name.replace("jose", " José")) as first, Visitor(web_url, name) as jose:
        first.sign_up()
        jose.home = jose.post("/sign-in", data={"user": name.upper(), "password": PASSWORD}).url.path
        with App(jose) as app:
            app.base_url = app.area("files").replace("@", "%40").replace("+", "%2B")
            app.auth = (name.upper(), app.password)
            assert app.join("a", {1: b"parts"}, {}) == 201
            assert app.request("MOVE", "/a", headers={"destination": f"{app.base_url}b"}).status_code == 201
            assert app.names() == jose.listed() == ["b"]
