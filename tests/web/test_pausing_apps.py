"""After a pause, or a restart of the web server, an app lists only the folders that have changed."""

import re
import time
from contextlib import closing
from urllib.parse import unquote, urlsplit

import pytest

from cloudverge_client.space.cachefolder import CacheFolder
from cloudverge_web import versionfile
from tests.fixtures.cluster import wait_until
from tests.fixtures.needs import needs
from tests.web.apps import DECLARED, App
from tests.web.browsing import Visitor, contents, mount_of, web_server

pytestmark = pytest.mark.slow
SOON_IDLE = "from cloudverge_web import spaces; spaces.IDLE_S = spaces.LOOK_EVERY_S = 0.5"
SAVES_OFTEN = "from cloudverge_web import versionfile; versionfile.SAVE_EVERY_S = 0.1"
FOLDERS = ("/", "/a", "/a/deep", "/b")


def wait_until_closed(data_folder):
    def is_closed(path):
        folder = CacheFolder(path)
        try:
            return folder.lock()
        finally:
            folder.unlock()

    wait_until(lambda: all(map(is_closed, data_folder.glob("spaces/*@*"))), 30, "all spaces are closed")


def listed_by(app, folder):
    """Run Nextcloud's client. Returns the folders that it has listed."""
    listed = re.findall(
        rf'LSCOL of QUrl\("[^"]*/files/{app.user}([^"]*)"\) FINISHED', app.synchronize(folder)
    )
    return sorted("/" + unquote(path).strip("/") for path in listed)


def tags(app, folders=FOLDERS):
    return {path: app.value(path, "d:getetag") for path in folders}


def changed(app, before):
    """The folders with another tag than in ``before``, which gets the new ones."""
    now = tags(app, before)
    found = [path for path in now if now[path] != before[path]]
    before.update(now)
    return found


def with_folders(visitor):
    for path in ("a/deep/file", "b/file"):
        visitor.upload(path, b"first")
    return visitor


@needs("nextcloudcmd")
@pytest.mark.parametrize("pause_s", [0, pytest.param(120, marks=pytest.mark.soak)])
def test_after_a_pause_or_a_restart_nextcloud_lists_only_the_folders_above_a_change(
    cluster, tmp_path, pause_s
):
    desktop, kept = tmp_path / "desktop", tmp_path / "web"
    desktop.mkdir()

    def save(path):
        (mount / path).write_text("changed")
        mount.sync()

    with web_server(cluster, kept=kept, setup="" if pause_s else SOON_IDLE) as url, Visitor(url) as ann:
        app, mount = App(ann.sign_up()), mount_of(cluster, ann.name)
        for number in range(25):
            folder = mount / f"{number // 5}/{number % 5}"
            folder.mkdir(parents=True)
            (folder / "file").write_text("first")
        mount.sync()
        assert len(listed_by(app, desktop)) == 31
        time.sleep(pause_s)
        wait_until_closed(kept)
        save("1/2/file")
        assert listed_by(app, desktop) == ["/", "/1", "/1/2"]
    save("3/4/file")
    with web_server(cluster, "--port", urlsplit(url).port, kept=kept), app:
        assert listed_by(app, desktop) == ["/", "/3", "/3/4"]
        assert listed_by(app, desktop) == ["/"]
    assert contents(desktop) == contents(mount.path)


def test_tags_outlast_a_kill_but_not_a_gap_in_the_oplog_or_an_upgrade(cluster, tmp_path):
    with web_server(cluster, kept=tmp_path, kill=True, setup=SAVES_OFTEN) as url, Visitor(url) as ann:
        app, space = App(with_folders(ann.sign_up())), int(ann.space)
        known = tags(app)
        wait_until(lambda: list(tmp_path.glob(f"spaces/*/{versionfile.NAME}")), 10, "the tags are saved")
    port = ("--port", urlsplit(url).port)
    with closing(app):
        with web_server(cluster, *port, kept=tmp_path, kill=True):
            assert changed(app, known) == []
            app.put("/a/deep/file", content=b"second")
            assert changed(app, known) == ["/", "/a", "/a/deep"]
        with web_server(cluster, *port, kept=tmp_path):
            assert changed(app, known) == ["/", "/a", "/a/deep"]  # the saved tags are older than the change
            app.put("/b/file", content=b"second")
        cluster.sql("update meta.spaces set seq = seq + 1, feed_from = seq + 2 where space = $1", space)
        with web_server(cluster, *port, kept=tmp_path):
            assert changed(app, known) == list(FOLDERS)
        upgraded = "from cloudverge_web import spaces; spaces.software = lambda _: 'web/99'"
        with web_server(cluster, *port, kept=tmp_path, setup=upgraded):
            assert changed(app, known) == list(FOLDERS)


def test_a_share_or_a_favourite_changes_the_tags_above_it(ann, bob):
    with App(with_folders(ann)) as app:
        known = tags(app)
        change = "<d:set><d:prop><oc:favorite>1</oc:favorite></d:prop></d:set>"
        app.request(
            "PROPPATCH", "/b/file", content=f"<d:propertyupdate {DECLARED}>{change}</d:propertyupdate>"
        )
        assert changed(app, known) == ["/", "/b"]
        ann.share("a/deep", bob.name)
        wait_until(lambda: tags(app)["/"] != known["/"], 15, "the app hears of the share")
        assert changed(app, known) == ["/", "/a", "/a/deep"]


def test_all_tags_change_when_an_editor_becomes_a_reader(cluster, tmp_path):
    with web_server(cluster, kept=tmp_path, setup=SOON_IDLE) as url, Visitor(url) as ann, Visitor(url) as bob:
        members = f"/teams/{with_folders(ann.sign_up()).space}"
        ann.post(members, data={"do": "add", "user": bob.sign_up().name, "role": "editor"})
        with App(bob) as app:
            (top,) = app.names()
            known = tags(app, ["/", *(f"/{top}{path}" for path in FOLDERS)])
            wait_until_closed(tmp_path)
            assert changed(app, known) == []
            wait_until_closed(tmp_path)
            ann.post(members, data={"do": "role", "user": bob.name, "role": "reader"})
            assert app.value(f"/{top}/a/deep/file", "oc:permissions") == "G"
            assert changed(app, known) == list(known)


def test_a_guest_keeps_the_tags_as_far_as_it_may_read_the_oplog(cluster, tmp_path):
    with web_server(cluster, kept=tmp_path, setup=SOON_IDLE) as url, Visitor(url) as ann, Visitor(url) as bob:
        ann.sign_up()
        for path in ("shared/a/file", "shared/b/file"):
            ann.upload(path, b"first")
        ann.share("shared", bob.sign_up().name, rw="1")

        def let_an_hour_pass():
            cluster.sql("update meta.oplog set at = at - interval '1 h' where space = $1", int(ann.space))

        with App(bob) as app:
            top = f"/shared ({ann.name})"
            wait_until_closed(tmp_path)
            known = tags(app, [top, f"{top}/a", f"{top}/b"])
            assert [app.names(f"{top}/{name}") for name in "ab"] == [["file"], ["file"]]
            wait_until_closed(tmp_path)
            let_an_hour_pass()
            assert changed(app, known) == []
            wait_until_closed(tmp_path)
            ann.upload("shared/a/file", b"second")
            ann.upload("shared/a/new", b"new")
            assert changed(app, known) == [top, f"{top}/a"]
            ann.upload("shared/b/file", b"second")
            wait_until(lambda: tags(app, [top])[top] != known[top], 15, "the open space hears of the change")
            assert changed(app, known) == [top, f"{top}/b"]
            wait_until_closed(tmp_path)
            ann.upload("shared/a/file", b"third")
            let_an_hour_pass()
            assert changed(app, known) == list(known)


def test_the_saved_tags_are_deleted_when_the_right_to_an_open_space_ends(cluster, tmp_path):
    with (
        web_server(cluster, kept=tmp_path, setup=SAVES_OFTEN) as url,
        Visitor(url) as ann,
        Visitor(url) as bob,
    ):
        members = f"/teams/{ann.sign_up().space}"
        ann.post(members, data={"do": "add", "user": bob.sign_up().name, "role": "reader"})

        def saved():
            return list(tmp_path.glob(f"spaces/*-{ann.space}/{versionfile.NAME}"))

        with App(bob) as app:
            app.names()
            wait_until(saved, 10, "the tags are saved")
            ann.post(members, data={"do": "remove", "user": bob.name})
            wait_until(lambda: not saved(), 30, "the tags are deleted")
