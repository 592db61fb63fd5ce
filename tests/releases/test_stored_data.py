"""What the releases have stored opens whole.

The tests of one release share its cluster, and the last ones restore its backups.
"""

import contextlib
import os
import shutil
import subprocess
import sys

import httpx
import pyotp
import pytest

from tests.auth.smtpserver import mailbox
from tests.fixtures.cluster import assert_consistent, program, wait_until
from tests.fixtures.device import PASSWORD
from tests.fixtures.garage import garage
from tests.fixtures.serviceusers import Operator, assert_unprivileged
from tests.releases import contents
from tests.releases.archive import BUCKET_ACCESS, RELEASES, now, since, thawed
from tests.releases.contents import (
    ANN,
    ARCHIVED,
    DAVE,
    DISPLAY_NAME,
    DRAFTS,
    NEWER,
    QUOTA_BYTES,
    Household,
    differences,
    open_vault,
)

pytestmark = pytest.mark.timeout(900)
with_history = pytest.mark.parametrize("home", since("b9b78ce"), indirect=True)
with_offsite = pytest.mark.parametrize("home", since("df46313"), indirect=True)
with_mail = pytest.mark.parametrize("home", since("3aa67781"), indirect=True)
with_items = pytest.mark.parametrize("home", since("056b1cea"), indirect=True)

# Garage refuses requests with another date than its own, and only new programs have the clock of the archive.
FILL_BUCKET = """
import pathlib, sys
from tests.buckets.site import store_of
from tests.fixtures.seaweed import S3
store, top = store_of(S3(sys.argv[1], pathlib.Path(sys.argv[2])), "cloud"), pathlib.Path(sys.argv[3])
for path in filter(pathlib.Path.is_file, top.rglob("*")):
    store.put(str(path.relative_to(top)), path)
"""


class Upgraded(Household):
    """The servers of this tree run on the cluster of a release. ``changed`` has Ann's files with her unsent changes."""

    def __init__(self, cluster, facts):
        super().__init__(cluster)
        self.facts, self.changed = facts, self.folder / "changed"
        contents.make_files(self.changed)
        contents.change_files(self.changed)
        self.operator = Operator(cluster)  # other users may be unable to run the Python of the tests
        self.after_upgrade = self.operator.up()

    def new_device_of_ann(self):
        device = self.device()
        device.sign("login", self.url, "ann")
        return device


@pytest.fixture(scope="module", params=RELEASES)
def home(request):
    """The household of a release, after the laptop has sent its changes."""
    with contextlib.ExitStack() as stack:
        cluster, facts = stack.enter_context(thawed(request.param))
        if (objects := cluster.folder / "bucket").exists():
            s3 = stack.enter_context(garage(BUCKET_ACCESS))
            command = [sys.executable, "-c", FILL_BUCKET, *s3, objects]
            subprocess.run(command, cwd=request.config.rootpath, check=True)
        home = stack.enter_context(contextlib.closing(Upgraded(cluster, facts)))
        home.laptop.mount()
        home.laptop.umount()
        yield home


def test_files_and_unsent_changes_of_a_release_reach_a_new_device(home):
    with home.new_device_of_ann().mounted() as cloud:
        assert differences(home.changed, cloud / "files", "--no-times") == []
        assert (cloud / "files" / "random").stat().st_mtime_ns == (home.stored / "random").stat().st_mtime_ns
    assert_consistent(lambda: home.laptop.attempt("cv", "fsck", *home.at))


def test_sign_ins_and_rights_of_a_release_stay_as_they_were(home):
    with home.bob.mounted("--grant", home.facts["grant"]) as cloud:
        assert {path.name: path.read_text() for path in cloud.iterdir()} == {"text": "first shared"}
    with home.device().mounted("--server", home.url, "--token-file", home.folder / "token") as cloud:
        assert (cloud / "text").read_text() == "first shared"
    assert "editor" in home.laptop.cv("member", "list", "team")
    assert str(QUOTA_BYTES) in home.laptop.cv("admin", "user", "list", "--json")
    with httpx.Client(trust_env=False, timeout=60) as http:
        assert http.get(home.facts["link"] + "/file").text == "first shared"
        assert http.get(home.facts["revoked_link"] + "/file").is_client_error


def test_the_cluster_of_a_release_starts_without_a_listener_of_root_and_all_old_sign_ins_work(home):
    report = home.after_upgrade
    assert_unprivileged(report)
    assert f"pid={report['supervisor_pid']}," not in subprocess.check_output(["ss", "-ltnp"], text=True)
    for device, user in ((home.laptop, "ann"), (home.desktop, "ann"), (home.bob, "bob")):
        assert user in device.cv("devices") + device.cv("whoami")


def test_the_database_history_of_a_release_goes_on(home):
    """Otherwise these tests would look at a restore, and not at an upgrade."""
    ((history,),) = home.cluster.sql("select history from public.cluster")
    assert history in (home.folder / "database.sql").read_text()


@with_history
def test_a_browser_stays_signed_in(home):
    with httpx.Client(cookies=home.facts["cookies"], trust_env=False, timeout=60) as browser:
        assert "thesis" in browser.get(home.cluster.report["web_url"], follow_redirects=True).text


def test_a_device_with_the_cache_of_a_release_learns_of_later_changes(home):
    with home.desktop.mounted() as cloud:
        assert differences(home.changed, cloud / "files", "--no-times") == []
        assert "bob" in home.desktop.cv("who", cloud / "shared")
        assert "ann" in home.desktop.cv("log", cloud)


@with_history
def test_the_trash_and_the_versions_of_a_release_are_listed_as_before(home):
    device = home.new_device_of_ann()
    with device.mounted() as cloud:
        assert contents.past_of(device, cloud / "tidied") == home.facts["past"]


@with_history
def test_the_history_of_a_release_is_restored_by_two_devices_together(home):
    with home.laptop.mounted("-o", "relatime") as first, home.desktop.mounted() as second:
        for device in (home.laptop, home.desktop):
            assert (device.cloud / "thesis/.snapshots/draft/text").read_text() == "first thesis"
            assert (device.cloud / "thesis/text").read_text() == "second thesis"
            assert "notes" in device.cv("trash", device.cloud)
        home.laptop.cv("restore", first / "thesis/text")
        home.desktop.cv("restore", second / "thesis/notes")
        assert (second / "thesis/text").read_text() == "first thesis"
        assert (first / "thesis/notes").read_text() == "deleted later"


@with_history
def test_a_conflict_of_a_release_is_still_listed_with_both_versions(home):
    laptop = home.laptop
    with laptop.mounted() as cloud:
        assert "both" in laptop.cv("conflicts", cloud)
        assert sorted(path.read_text() for path in cloud.glob("both*")) == ["desktop", "laptop"]


@with_offsite
def test_the_pins_of_a_release_are_read_at_a_first_start_without_a_network(home):
    tablet = home.tablet
    tablet.mount_without_a_network()
    try:
        assert differences(home.stored, tablet.cloud / "files") == []
    finally:
        tablet.crash()
    with tablet.mounted() as cloud:
        tablet.cv("sync", cloud)
        wait_until(
            lambda: tablet.status()["mounts"][0]["pinned"]["is_complete"], 60, "the pin is complete", 1
        )
        wait_until(
            lambda: not differences(home.changed, cloud / "files", "--no-times"), 60, "the pin follows"
        )


@with_offsite
def test_the_second_factors_of_a_release_are_needed_and_accepted(home):
    facts = home.facts
    codes = pyotp.TOTP(facts["authenticator"]).at(now()), "", facts["used_code"], facts["unused_code"]
    assert [home.accepts_carol(code) for code in codes] == [True, False, False, True]


@with_offsite
def test_the_bucket_of_a_release_is_read_and_stays_the_clusters_own(home):
    with home.new_device_of_ann().mounted() as cloud:
        assert not home.disks_have(ARCHIVED)
        assert (cloud / "archived").read_bytes() == ARCHIVED
    wait_until(lambda: home.laptop.json("bucket", "list", *home.at)[0]["state"] == "up", 60, "it is up", 1)


@with_mail
def test_the_mail_server_the_addresses_and_the_mailed_links_of_a_release_work(home):
    facts = home.facts
    assert (
        home.post("/v1/reset/look", secret=facts["reset_secret"]).raise_for_status().json()["user"] == "ann"
    )
    with mailbox("none", port=facts["mail_port"]) as box:
        home.post("/v1/signup", user="dave", password=PASSWORD, invite=facts["invitation"]).raise_for_status()
        for account, address in (("ann", ANN), ("dave", DAVE)):
            home.post("/v1/reset/begin", account=account).raise_for_status()
            assert f"“{account}”" in box.take(address, "new password")


@with_mail
def test_the_shares_of_files_and_with_teams_the_notices_and_the_favourites_of_a_release_stay(home):
    with home.bob.mounted("--grant", home.facts["team_grant"]) as cloud:
        assert (cloud / "plan").read_text() == "the plan"
    with home.new_device_of_ann().mounted() as cloud:  # as Emacs saves
        (cloud / "offer").rename(cloud / "offer~")
        (cloud / "offer").write_text("the new offer")
    with home.visitor("bob") as bob:
        assert bob.get(f"/file/{home.facts['file_grant']}/file").text == "the new offer"
        notices = bob.get("/notices").text
        assert all(text in notices for text in (DISPLAY_NAME, "offer", "for the team"))
    with home.visitor("ann") as ann:
        assert "<bdi>offer</bdi>" in ann.get("/favourites").text
    assert "open" in home.laptop.cv("admin", "directory")


@with_items
def test_a_file_that_a_release_has_saved_and_renamed_keeps_its_link_and_its_versions(home):
    device = home.new_device_of_ann()
    with device.mounted() as cloud:
        versions = device.json("history", cloud / "letters/letter")
        assert {each["size"] for each in versions} >= set(map(len, DRAFTS))
    assert httpx.get(home.facts["letter_link"] + "/file", trust_env=False, timeout=60).text == DRAFTS[1]


@with_items
def test_the_vault_of_a_release_is_opened_and_written(home):
    with home.laptop.mounted(), open_vault(home.laptop) as plain:
        assert (plain / "diary").read_text() == "dear diary"
        (plain / "diary").write_text("after the upgrade")
    with home.desktop.mounted(), open_vault(home.desktop) as plain:
        assert (plain / "diary").read_text() == "after the upgrade"


def export(home, *options):
    to = home.cluster.new_path("export")
    alone = os.environ | {"CLOUDVERGE_DATA_DIR": str(home.folder / "no cluster")}
    program("cv", "export", *home.target, "--space", "ann", "--to", to, *options, within_s=180, env=alone)
    assert (to / "ann" / "archived").read_bytes() == ARCHIVED
    return to / "ann" / "files"


@with_offsite
def test_the_offsite_target_of_a_release_is_checked_exported_and_continued(home):
    home.laptop.cv("offsite", "check", *home.target, "--all", *home.at)
    assert differences(home.stored, export(home, "--at", home.facts["offsite_backup"])) == []
    home.operator.cv("offsite", "run")
    listed = home.laptop.json("offsite", "list", *home.at)
    assert home.facts["offsite_backup"] in [row["name"] for row in listed[:-1]]
    assert differences(home.changed, export(home), "--no-times") == []
    home.laptop.cv("offsite", "check", *home.target, "--all", *home.at)


@with_history
def test_a_backup_of_a_release_is_restored_with_its_history(home):
    (backup,) = (home.folder / "backups").iterdir()
    home.laptop.cv("restore-backup", backup, *home.at, "--yes")
    with home.new_device_of_ann().mounted() as cloud:
        assert differences(home.stored, cloud / "files") == []
        assert (cloud / "thesis/.snapshots/draft/notes").read_text() == "deleted later"
    with home.erin.mounted() as cloud:  # her device has the last copy of a later file
        assert not os.listdir(cloud)
    [saved] = home.erin.home.glob("state/cloudverge/*/recovery/*-last-copies")
    assert {path.name: path.read_bytes() for path in saved.iterdir()} == {"newer": NEWER}
    assert_consistent(lambda: home.laptop.attempt("cv", "fsck", *home.at))


@with_offsite
def test_the_offsite_backup_of_a_release_restores_a_lost_machine_which_continues_the_target(home):
    home.laptop.cv("down", "--force", *home.at)
    shutil.rmtree(home.cluster.home)
    home.laptop.cv("restore-backup", *home.target, "--at", home.facts["offsite_backup"], *home.at, "--yes")
    home.operator.up()
    with home.new_device_of_ann().mounted() as cloud:
        assert differences(home.stored, cloud / "files") == []
        assert (cloud / "thesis/.snapshots/draft/notes").read_text() == "deleted later"
        (cloud / "files" / "restored").write_text("after the restore")
    assert_consistent(lambda: home.laptop.attempt("cv", "fsck", *home.at))
    home.laptop.cv("offsite", "set", *home.target, "--take-over", *home.at)
    home.laptop.cv("offsite", "run", *home.at)
    assert (export(home) / "restored").read_text() == "after the restore"
