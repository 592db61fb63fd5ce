"""A share from an app gives what its user chose (I38), and the apps understand our answers."""

import json

import pytest

from cloudverge_protocol.errors import Refused
from cloudverge_web.nextcloud.permissions import MAY_DOWNLOAD, may_change, refuse_others
from tests.fixtures.cluster import wait_until
from tests.web.apps import App
from tests.web.test_app_features import SHARES, ocs


def download(**switch):
    return json.dumps([{"scope": "permissions", "key": "download", **switch}])


def test_only_whole_rights_are_accepted_for_a_folder():
    accepted = {}
    for text in [*map(str, range(33)), "", "-1", "all", "1.0", "9" * 5000]:
        try:
            accepted[text] = may_change({"permissions": text}, is_folder=True, is_new=False)
        except Refused:
            continue
    assert accepted == {"1": False, "17": False, "15": True, "31": True, "": None, "-1": None}


def test_a_new_share_of_ios_has_the_default_right():
    assert may_change({"permissions": "0"}, is_folder=True, is_new=True) is None


@pytest.mark.parametrize(
    "fields",
    [
        {"attributes": download(value=False)},
        {"attributes": download(enabled=False)},
        {"attributes": download(value=False, enabled=True)},
        {"attributes": download(value="false")},
        {"attributes": '[{"scope": "fileRequest", "key": "enabled", "value": true}]'},
        {"attributes": "[1]"},
        {"attributes": "{"},
        {"hideDownload": "1"},
        {"password": "open sesame"},
    ],
)
def test_a_limit_that_shares_lack_is_refused(fields):
    with pytest.raises(Refused):
        refuse_others(fields, is_link=False)


def test_an_app_neither_makes_nor_changes_a_share_to_more_than_was_chosen(ann, bob):
    ann.upload("docs/a", b"a")
    to_bob = {"path": "/docs", "shareType": "0", "shareWith": bob.name}
    finer = [{"permissions": each} for each in ("3", "4", "5", "7", "13")] + [
        {"attributes": download(value=False)}
    ]
    with App(ann) as app:
        assert {ocs(app, "POST", SHARES, **to_bob, **each)["meta"]["status"] for each in finer} == {"failure"}
        assert ocs(app, "GET", SHARES)["data"] == []
        as_android = {
            "permissions": "31",
            "note": "",
            "password": "",
            "attributes": "",
            "hideDownload": "false",
        }
        made = ocs(app, "POST", SHARES, **to_bob, **as_android)["data"]
        assert (made["permissions"], made["attributes"]) == (15, MAY_DOWNLOAD)
        own = f"{SHARES}/{made['id']}"
        assert ocs(app, "PUT", own, permissions="1", attributes=MAY_DOWNLOAD)["data"]["permissions"] == 1
        assert {ocs(app, "PUT", own, **each)["meta"]["status"] for each in finer} == {"failure"}
        assert ocs(app, "PUT", own, publicUpload="true", permissions="1")["data"]["permissions"] == 1


def test_only_a_link_has_an_address_in_the_list_of_shares(ann, bob):
    ann.upload("docs/a", b"a")
    with App(ann) as app:
        ocs(app, "POST", SHARES, path="/docs", shareType="0", shareWith=bob.name)
        ocs(app, "POST", SHARES, path="/docs", shareType="3")
        listed = {
            each["share_type"]: each.keys() & {"url", "token"} for each in ocs(app, "GET", SHARES)["data"]
        }
    assert listed == {0: set(), 3: {"url", "token"}}


def test_an_internal_link_leads_each_person_to_the_file_and_gives_no_right(ann, bob):
    for path in ("top/shared/plan", "top/secret", "single"):
        ann.upload(path, b"x")
    ann.share("top/shared", bob.name)
    ann.share("single", bob.name)
    name = f"shared ({ann.name})"
    bob.enter(name)
    with App(ann) as hers, App(bob) as his:
        paths = ("", "top/shared", "top/shared/plan", "top/secret", "single")
        links = {path: f"/index.php/f/{hers.value(f'/{path}', 'oc:fileid')}" for path in paths}
        wait_until(lambda: name in his.names(), 15, "Bob's app has the share")
        of_guest = f"/index.php/f/{his.value(f'/{name}/plan', 'oc:fileid')}"
    for path, link in links.items():
        assert ann.get(link).url.path == f"{ann.home}/{path}".rstrip("/")
    assert ann.get(of_guest).url.path == f"{ann.home}/top/shared/plan"
    assert {bob.get(each).url.path for each in (of_guest, links["top/shared/plan"])} == {f"{bob.home}/plan"}
    assert bob.get(links["top/shared"]).url.path == bob.home
    assert bob.get(links["single"]).url.path.startswith("/file/")
    for link in (
        links[""],
        links["top/secret"],
        "/index.php/f/x",
        "/index.php/f/0",
        f"/index.php/f/{'9' * 19}",
    ):
        assert bob.get(link).status_code == 404


def test_the_announced_version_is_new_enough_for_android_and_promises_ios_no_folders(ann):
    assert ann.get("/status.php").json()["version"] == "32.0.0.0"
