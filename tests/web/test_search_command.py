"""``cv search --contents`` for a user who has only a mount."""

import json
import os
import subprocess
from contextlib import closing, suppress

import pytest

from cloudverge_client.account.credentials import Credentials, file_in_cluster_folder
from tests.fixtures.accounts import PASSWORD
from tests.fixtures.cluster import PROGRAMS, Cluster, try_program, wait_until
from tests.web.browsing import Visitor, mount_of
from tests.web.test_trash_time import WITH_WEB

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def site():
    """A cluster that knows the address of its page."""
    with closing(Cluster(1, 1, WITH_WEB)) as cluster:
        cluster.up()
        yield cluster


class User:
    """Somebody who has signed up on the page, and has then left it for good."""

    def __init__(self, cluster, url=""):
        with Visitor(url or cluster.report["web_url"]) as visitor:
            self.cluster, self.name = cluster, visitor.sign_up().name
            visitor.post("/sign-out")
        known = Credentials(cluster.report["cluster"], self.name, password=PASSWORD)
        file_in_cluster_folder(cluster.home, known.cluster, self.name).save(known)
        self.flags = "--cluster", cluster.home, "--user", self.name

    def cv(self, *words, **options):
        done = try_program("cv", *words, *self.flags, **options)
        assert done.returncode == 0, done.stderr
        return done

    def search(self, word):
        return self.cv("search", "--contents", word)

    def on_a_terminal(self, word):
        ours, theirs = os.openpty()
        subprocess.run(
            [PROGRAMS / "cv", "search", "--contents", word, *self.flags], stdout=theirs, check=True
        )
        os.close(theirs)
        shown = b""
        with open(ours, "rb", buffering=0) as terminal, suppress(OSError):  # Linux ends it with EIO
            while piece := terminal.read(4096):
                shown += piece
        return shown.decode()

    def search_devices(self):
        query = """select d.id from auth.devices d join auth.users u on u.id = d.user_id
            where u.name = $1 and d.name like 'cv search%' and revoked_at is null"""
        return len(self.cluster.sql(query, self.name))


def test_the_command_starts_the_indexing_and_shows_the_text_around_a_match_only_on_a_terminal(
    site, monkeypatch, tmp_path
):
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path))  # other tests must not find this sign-in
    ann = User(site)
    mount = mount_of(site, ann.name)
    (mount / "a #1?.txt").write_text("The \x1b[2Jold boiler is \x9b loud")
    mount.sync()
    ann.cv("login", "--password-stdin", input=PASSWORD)
    assert "--contents" in ann.cv("search", "boiler").stderr
    assert "indexing has started" in ann.search("boiler").stderr
    wait_until(lambda: "a #1?.txt" in ann.search("boiler").stdout, 90, "the file is found", every_s=1)
    assert "loud" not in ann.search("boiler").stdout
    [row] = json.loads(ann.cv("search", "--contents", "--json", "boiler").stdout)
    assert set(row) == {"place", "path", "kind", "size", "mtime", "match"}
    shown = ann.on_a_terminal("boiler")
    assert "old \x1b[1mboiler\x1b[0m is" in shown
    assert ("\x1b[2J" in shown, "\x9b" in shown) == (False, False)
    assert ann.search_devices() == 1
    ann.cv("logout", "--yes")
    assert ann.search_devices() == 0


def test_the_indexing_ends_when_the_device_that_has_started_it_is_revoked(site):
    ann = User(site)
    mount = mount_of(site, ann.name)
    (mount / "a.txt").write_text("boiler")
    mount.sync()
    assert "indexing has started" in ann.search("boiler").stderr
    [laptop] = (each["id"] for each in json.loads(ann.cv("devices", "--json").stdout) if each["current"])
    ann.cv("devices", "revoke", str(laptop), "--yes")
    wait_until(lambda: ann.search_devices() == 0, 30, "the indexer gives its device up", every_s=1)


def test_a_reader_and_a_guest_start_nothing(site):
    ann, guest, reader = User(site), User(site), User(site)
    ann.cv("space", "create", "team")
    ann.cv("member", "add", "team", reader.name, "reader")
    mount = mount_of(site, ann.name, "--space", "team")
    (mount / "shared").mkdir()
    (mount / "shared/a.txt").write_text("boiler")
    mount.sync()
    assert try_program("cv", "grant", mount / "shared", "--to", guest.name, "--rw").returncode == 0
    for each in (guest, reader):
        assert "indexing runs while an owner or editor" in each.search("boiler").stderr
        assert each.search_devices() == 0
    ann.search("boiler")
    wait_until(lambda: "a.txt" in reader.search("boiler").stdout, 90, "the file is found", every_s=1)
    for each in (guest, reader):
        assert "\x1b[1mboiler" in each.on_a_terminal("boiler")
        assert each.search_devices() == 0


def test_without_a_web_server_the_command_still_searches(cluster, web_url):
    ann = User(cluster, web_url)  # this cluster does not know the address of its page
    mount = mount_of(cluster, ann.name)
    (mount / "boiler.txt").write_text("boiler")
    mount.sync()
    done = ann.search("boiler")
    assert ("boiler.txt" in done.stdout, "needs the web server" in done.stderr) == (True, True)
