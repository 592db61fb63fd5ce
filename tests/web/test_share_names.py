"""The names in the root of WebDAV last, and so does the work of a sync client after a restore of the server."""

import os
from contextlib import closing

import httpx
import pytest

from cloudverge_client.account.answers import ShareName
from cloudverge_web.dav.tree import OTHERS_MAX
from cloudverge_web.devices import Place
from cloudverge_web.sharenames import settled
from tests.fixtures.accounts import PASSWORD
from tests.fixtures.cluster import Cluster, program, wait_until
from tests.fixtures.needs import needs
from tests.web.apps import App
from tests.web.browsing import Visitor, contents, mount_of

TEAM = ShareName(7, 0, "team", since=100.0)


def account(cluster, visitor):
    """A client of auth."""
    url, body = cluster.report["auth_url"], {"user": visitor.name, "password": PASSWORD, "device": "test"}
    token = httpx.post(f"{url}/v1/login", json=body, timeout=60).json()["access_token"]
    return httpx.Client(base_url=f"{url}/v1", headers={"authorization": f"Bearer {token}"}, timeout=60)


def expect_names(app, names):
    wait_until(
        lambda: app.find("/", "oc:id").is_success and app.names() == sorted(names), 120, str(names), 0.5
    )


def test_at_an_upgrade_the_older_of_a_share_and_an_own_folder_keeps_the_name():
    assert settled(None, [Place(7)], [TEAM], {"team": 50.0}).shares == {"team 2": Place(7)}
    names = settled(None, [Place(7)], [TEAM], {"team": 150.0})
    assert (names.shares, names.aliases) == ({"team": Place(7)}, {"team (own)": "team"})


def test_a_share_that_comes_back_does_not_take_the_folder_that_has_its_name_now():
    first = settled(None, [Place(7)], [TEAM], {})
    assert settled(settled(first, [], [], {}), [Place(7)], [TEAM], {}) == first
    own = {"team": 150.0}
    back = settled(settled(first, [], [], own), [Place(7)], [TEAM], own)
    assert (back.shares, back.aliases) == ({"team 2": Place(7)}, {})


def test_no_share_gets_the_name_of_a_revoked_one(cluster, ann, bob):
    name = f"docs ({ann.name})"
    for above in ("private", "club", "new"):
        ann.upload(f"{above}/docs/{above}", b"1")
    for above in ("private", "club"):
        ann.share(f"{above}/docs", bob.name, rw="on")
    with App(bob) as app, account(cluster, ann) as auth:
        assert app.names(f"/{name}") == ["private"]
        auth.delete(f"/grants/{min(each['id'] for each in auth.get('/grants').json())}")
        ann.share("new/docs", bob.name, rw="on")
        expect_names(app, [f"{name} 2", f"{name} 3"])
        assert app.put(f"/{name}/salary", content=b"1").status_code == 409
        assert (app.names(f"/{name} 2"), app.names(f"/{name} 3")) == (["club"], ["new"])


def test_neither_an_own_folder_nor_many_spaces_push_a_space_out_of_the_list(cluster, ann):
    with App(ann) as app, account(cluster, ann) as auth:
        auth.post("/spaces", json={"name": "team"})
        assert app.put("/team/plan", content=b"1").status_code == 201
        (mount_of(cluster, ann.name) / "team/mine").mkdir(parents=True)
        more = [f"space {number}" for number in range(OTHERS_MAX)]
        for name in more:
            auth.post("/spaces", json={"name": name})
        expect_names(app, ["team", "team (own)", *more])
        assert (app.names("/team"), app.names("/team (own)")) == (["plan"], ["mine"])


def test_a_running_app_follows_the_role_of_its_user(cluster, ann, bob):
    members, path = f"/spaces/{ann.space}/members", f"/{ann.name} ({ann.name})/f"
    with App(bob) as app, account(cluster, ann) as auth:
        auth.post(members, json={"user": bob.name, "role": "reader"})
        assert app.put(path, content=b"1").status_code == 403
        for role, status in (("editor", 201), ("reader", 403), ("editor", 204)):
            auth.patch(f"{members}/{bob.name}", json={"role": role})
            wait_until(lambda: app.put(path, content=b"1").status_code == status, 50, role, 0.5)  # noqa: B023


@needs("nextcloudcmd")
@pytest.mark.timeout(600)
def test_after_a_restore_of_the_server_a_client_keeps_its_newer_work_and_misplaces_none(tmp_path):
    def save(name, text):
        (tmp_path / name).write_text(text)
        os.utime(tmp_path / name, (1.7e9, 1.7e9 + len(text)))  # the client leaves young files for later

    with (
        closing(Cluster(1, 1, {"CLOUDVERGE_WEB": "1"})) as cluster,
        Visitor(cluster.up()["web_url"]) as ann,
        App(ann.sign_up()) as app,
    ):
        for name in ("untouched", "thesis"):
            save(name, "monday")
        app.synchronize(tmp_path)
        program("cv", "backup", "--dir", cluster.home, "--to", cluster.folder / "backups")
        with account(cluster, ann) as auth:
            auth.post("/spaces", json={"name": "team"})
        expect_names(app, ["team", "thesis", "untouched"])
        (tmp_path / "team").mkdir()
        for name in ("thesis", "photo", "team/secret"):
            save(name, f"new {name}")
        app.synchronize(tmp_path)
        backup = next((cluster.folder / "backups").glob("2*"))
        program("cv", "restore-backup", "--dir", cluster.home, "--yes", backup, within_s=300)
        cluster.up()
        with account(cluster, ann) as auth:
            auth.post("/spaces", json={"name": "team"})
        app.synchronize(tmp_path)
        assert set(contents(tmp_path).values()) == {
            b"monday",
            b"new thesis",
            b"new photo",
            b"new team/secret",
        }
        assert (app.get("/photo").content, app.names("/team 2")) == (b"new photo", [])
