"""A user is deleted, returns, is deleted for good, and somebody else takes the name: on mounts, pages and WebDAV."""

import json
import os
from contextlib import closing
from pathlib import Path

import pytest

from cloudverge_client.words.reach import DELETED
from cloudverge_mount.process.runningmounts import mount_at
from tests.fixtures.accounts import PASSWORD
from tests.fixtures.cluster import Mount, program, try_program, wait_until
from tests.fixtures.sharing import Sharer
from tests.web.apps import App
from tests.web.browsing import Visitor, mount_of

LOCK = (
    '<lockinfo xmlns="DAV:"><lockscope><exclusive/></lockscope><locktype><write/></locktype>'
    "<owner>bob</owner></lockinfo>"
)


@pytest.fixture
def boss(cluster):
    """An administrator."""
    made = Sharer(cluster, "boss")
    cluster.sql("update auth.users set admin = true where name = $1", made.name)
    return made


def admin(boss, *words):
    return try_program("cv", "admin", "user", *words, "--cluster", boss.cluster.home, "--user", boss.name)


def let_the_days_pass(cluster, name):
    """Only for this user, because other tests share the cluster."""
    own = "select id from auth.users where name = $1"
    cluster.sql(f"update auth.spaces set purge_from = auth.cluster_time() where owner_id = ({own})", name)
    cluster.sql("update auth.users set purge_from = auth.cluster_time() where name = $1", name)


def add_member(boss, team, name):
    boss.ask("POST", f"/v1/spaces/{team}/members", user=name, role="editor")


def test_a_deleted_user_loses_access_at_once_and_returns_with_everything(cluster, boss, bob):
    mount = mount_of(cluster, bob.name)
    with closing(App(bob)) as app:
        for text in ("first", "second"):
            assert app.put("/letter", content=text).is_success
        asked = admin(boss, "delete", bob.name)
        assert asked.returncode == 1
        assert f"personal space (number {bob.space})" in asked.stderr
        assert "--yes" in asked.stderr
        assert admin(boss, "delete", bob.name, "--yes").returncode == 0
        wait_until(lambda: app.get("/letter").status_code == 401, 5, "WebDAV refuses")
        wait_until(lambda: bob.get("/").url.path == "/sign-in", 5, "the page refuses")
        wait_until(lambda: "right to the space is lost" in mount.log, 10, "the mount lets go")
        assert "has deleted this account" in str(mount.status()["degraded"])
        with pytest.raises(PermissionError):
            os.listdir(mount.path)
    mount.umount()
    refused = cluster.try_mount(bob.name, mount.cache, mount.path)
    assert f"cv admin user restore {bob.name}" in refused.stderr
    (line,) = [each for each in admin(boss, "list").stdout.splitlines() if bob.name in each]
    assert "deleted, can be restored until 2" in line

    assert admin(boss, "restore", bob.name).returncode == 0
    mount = cluster.mount_again(mount)
    assert (mount / "letter").read_text() == "second"
    assert len(json.loads(program("cv", "history", mount / "letter", "--json"))) == 2
    bob.post("/sign-in", data={"user": bob.name, "password": PASSWORD, "next": "/"})
    assert bob.read("letter").text == "second"


def test_a_deleted_user_is_marked_in_each_list_and_can_be_removed(cluster, boss, ann, bob):
    def cv(*words):
        return program("cv", *words, "--cluster", cluster.home, "--user", ann.name, input=PASSWORD)

    cv("login", "--password-stdin")
    team, firm = f"/teams/{ann.space}", ann.post("/teams", data={"do": "create", "name": "Firm"}).url.path
    ann.post(firm, data={"do": "add", "user": bob.name, "role": "reader"})
    ann.upload("plans/a", b"1")
    ann.share("plans", "team:Firm")
    ann.upload("offers/a", b"1")
    ann.share("offers", bob.name)
    ann.post(team, data={"do": "add", "user": bob.name, "role": "editor"})
    ann.share("offers", bob.name, rw="1")
    ann.do("upload-link", "plans")
    assert "add files" in cv("who", f"{ann.name}:plans")
    bob.post(f"{ann.home}/plans/a", data={"do": "link"})
    boss.ask("DELETE", f"/v1/admin/users/{bob.name}")
    assert ann.do("share", "offers", to=bob.name).status_code == 404
    assert f"Shared with {bob.name}" not in ann.get(ann.home).text
    assert "changed the share" in cv("log", f"{ann.name}:offers")
    pages = (f"{ann.home}/offers?share", f"{ann.home}/offers/a?share", "/shared/by-me", team)
    assert [ann.get(each).text.count(DELETED) for each in pages] == [2, 2, 1, 1]
    assert "it is paused" in cv("links")
    assert DELETED in cv("member", "list", ann.name)
    assert bob.name not in cv("who", f"{ann.name}:offers")
    (line,) = [each for each in cv("grants").splitlines() if DELETED in each]
    ann.post("/shared/by-me", data={"grant": line.split()[0]})
    ann.post(team, data={"do": "remove", "user": bob.name})
    assert DELETED not in ann.get(pages[0]).text
    assert "may read" not in cv("why", f"{ann.name}:plans", bob.name)


def test_a_new_user_of_the_name_inherits_no_files_locks_uploads_names_or_labels(cluster, web_url, boss, bob):
    team, shared = boss.team(), boss.ask("GET", "/v1/spaces")[-1]["name"]
    folder = f"{shared} ({boss.name})"
    add_member(boss, team, bob.name)
    old_mount = mount_of(cluster, bob.name)
    old_mount.umount()
    with closing(App(bob)) as app:
        assert app.put("/letter", content="private").is_success
        assert app.put(f"/{folder}/old", content="for the team").is_success
        assert app.request("LOCK", "/letter", content=LOCK, headers={"timeout": "Second-600"}).is_success
        assert app.request("MKCOL", f"{app.area('uploads')}/unfinished").is_success
    boss.ask("DELETE", f"/v1/admin/users/{bob.name}")
    let_the_days_pass(cluster, bob.name)
    files = "select 1 from meta.inodes where space = $1"
    wait_until(lambda: not cluster.sql(files, int(bob.space)), 20, "the files are removed")
    refused = cluster.try_mount(bob.name, old_mount.cache, old_mount.path)  # it could sign up by itself
    assert "deleted this account for good" in refused.stderr

    with Visitor(web_url, bob.name) as new, closing(App(new.sign_up())) as app:
        assert app.names() == []
        assert app.get(f"/{folder}/old").status_code == 404
        assert app.put("/letter", content="not locked").is_success
        assert app.find(f"{app.area('uploads')}/unfinished").status_code == 404
        # Under the old record, a later share of this name would be numbered.
        boss.ask("DELETE", f"/v1/spaces/{team}")
        add_member(boss, boss.ask("POST", "/v1/spaces", name=shared)["id"], bob.name)
        wait_until(lambda: app.names() == sorted([folder, "letter"]), 15, "the share has its plain name", 0.5)
        restored = boss.ask("POST", f"/v1/spaces/{team}/restore")["name"]
        add_member(boss, team, bob.name)
        path = f"/{restored} ({boss.name})/new"
        wait_until(lambda: app.put(path, content="too").is_success, 15, "the old team is there", 0.5)
    theirs = boss.mount("--space", team)
    program("cv", "undo", theirs.path, "--device", f"{bob.name}/an app", "--since", "1h", "--yes")
    assert os.listdir(theirs.path) == ["new"]


def test_a_new_user_of_the_name_does_not_send_the_unsent_work_of_the_old_one(
    cluster, web_url, boss, bob, tmp_path
):
    team = boss.team()
    env = os.environ | {f"XDG_{each}_HOME": str(tmp_path / each) for each in ("CONFIG", "CACHE", "STATE")}
    account = ("--server", cluster.report["auth_url"], "--user", bob.name)

    def enter(verb):
        program("cv", verb, *account, "--password-stdin", input=PASSWORD, env=env)
        add_member(boss, team, bob.name)
        path = cluster.new_path("m")
        program("cvmount", *account, "--space", team, path, env=env)
        return cluster.adopt(Mount(path, Path(mount_at(path).cache_dir), bob.name))

    old = enter("login")
    (old / "sent").write_text("sent")
    old.sync()
    os.listdir(old.path)
    with cluster.silent():
        (old / "thesis").write_text("the only copy")
        old.end()
    boss.ask("DELETE", f"/v1/admin/users/{bob.name}")
    let_the_days_pass(cluster, bob.name)
    new = enter("signup")
    assert new.cache != old.cache
    new.sync()
    # The name alone may have waited in the socket of the stopped metaserver.
    assert {path.read_text() for path in new.path.iterdir()} - {""} == {"sent"}
    (left,) = json.loads(try_program("cv", "status", "--json", env=env).stdout)["unmounted"]
    assert (left["folder"], left["has_unsent"]) == (str(old.cache), True)


def test_a_restored_leaver_is_told_how_to_send_the_unsent_work_for_the_old_space(cluster, boss, bob):
    old, space = mount_of(cluster, bob.name), bob.space
    (old / "sent").write_text("sent")
    old.sync()
    os.listdir(old.path)
    with cluster.silent():
        (old / "thesis").write_text("the only copy")
        old.end()
    boss.ask("POST", f"/v1/admin/users/{bob.name}/transfer", to=boss.name)
    boss.ask("POST", f"/v1/admin/users/{bob.name}/restore")
    assert f"--space {space} sends them" in cluster.try_mount(bob.name, old.cache, old.path).stderr
    add_member(boss, space, bob.name)
    cluster.mount("--space", space, user=bob.name, cache=old.cache, path=old.path).sync()
    assert (boss.mount("--space", space) / "thesis").read_text() == "the only copy"
