"""What the released commits stored opens whole, and what was written against them keeps working.

Each release fills one cluster. The tests share it, and the last ones restore its backups.
"""

import contextlib
import os
import shutil
import stat
import subprocess
import time

import httpx
import pytest

from tests.fixtures.cluster import assert_consistent, program, wait_until
from tests.fixtures.metaservers import home_of
from tests.fixtures.serviceusers import assert_unprivileged
from tests.fixtures.slowuploads import SLOW, check_pending_rename
from tests.posix.test_beyond_pyfuse3 import AT_FDCWD, called, libc
from tests.releases.fullhousehold import ARCHIVED
from tests.releases.household import QUOTA_BYTES, WITH_ACLS, Household, differences
from tests.releases.installed import (
    CURRENT,
    PASSWORD,
    RELEASES,
    WITH_HISTORY,
    WITH_ITEMS,
    WITH_MAIL,
    WITH_OFFSITE,
    install,
)
from tests.releases.interfaces import live_lines, static_lines, stored
from tests.releases.itemhousehold import DRAFTS, household_of
from tests.releases.socialhousehold import ANN, DAVE, DISPLAY_NAME

pytestmark = pytest.mark.timeout(900)
with_history = pytest.mark.parametrize("home", WITH_HISTORY, indirect=True)
with_offsite = pytest.mark.parametrize("home", WITH_OFFSITE, indirect=True)
with_mail = pytest.mark.parametrize("home", WITH_MAIL, indirect=True)
with_items = pytest.mark.parametrize("home", WITH_ITEMS, indirect=True)
RENAME_WHITEOUT = 4


@pytest.fixture(scope="module")
def upgraded(tmp_path_factory):
    """Returns the household of a release after its upgrade."""
    if os.geteuid() != 0 or not os.access("/dev/fuse", os.W_OK):
        pytest.skip("needs root and /dev/fuse")
    made = {}

    def of(release):
        if release not in made:
            made[release] = None
            household = household_of(release, install(release, tmp_path_factory.mktemp(release)))
            stack.callback(household.close)
            household.fill()
            household.upgrade()
            household.laptop.mount()
            household.laptop.umount()
            made[release] = household
        assert made[release], "the upgrade has failed, see the first error"
        return made[release]

    with contextlib.ExitStack() as stack:
        yield of


@pytest.fixture(params=RELEASES)
def home(request, upgraded):
    return upgraded(request.param)


def test_released_commands_flags_options_frames_extras_and_modules_remain():
    released = {line for release in RELEASES for line in stored(release, live=False)}
    assert sorted(released - static_lines(CURRENT)) == []


def test_released_json_keys_and_routes_remain(home):
    with home.laptop.mounted() as cloud:
        answers = home.create_rights(home.laptop, cloud / "thesis", "another")
        assert sorted(stored(home.release, live=True) - live_lines(home, answers)) == []


def test_files_and_unsent_changes_of_a_release_reach_a_new_device(home):
    with home.new_device_of_ann().mounted() as cloud:
        assert differences(home.changed, cloud / "files", "--no-times") == []
        assert (cloud / "files" / "random").stat().st_mtime_ns == (home.stored / "random").stat().st_mtime_ns
    assert_consistent(lambda: home.laptop.attempt("cv", "fsck", *home.at))


def test_sign_ins_and_rights_of_a_release_stay_as_they_were(home):
    home.bob.programs = CURRENT
    with home.bob.mounted("--grant", home.answers["grant"]["id"]) as cloud:
        assert {path.name: path.read_text() for path in cloud.iterdir()} == {"text": "first shared"}
    with home.device().mounted("--server", home.url, "--token-file", home.folder / "token") as cloud:
        assert (cloud / "text").read_text() == "first shared"
    assert "editor" in home.laptop.cv("member", "list", "team")
    assert str(QUOTA_BYTES) in home.laptop.cv("admin", "user", "list", "--json")
    with httpx.Client(trust_env=False, timeout=60) as http:
        assert http.get(home.answers["link"]["url"] + "/file").text == "first shared"
        assert http.get(home.revoked_link["url"] + "/file").is_client_error


def test_the_cluster_of_a_release_starts_without_a_listener_of_root_and_all_old_sign_ins_work(home):
    report = home.after_upgrade
    assert_unprivileged(report)
    assert f"pid={report['supervisor_pid']}," not in subprocess.check_output(["ss", "-ltnp"], text=True)
    for device, user in ((home.laptop, "ann"), (home.desktop, "ann"), (home.bob, "bob")):
        assert user in device.cv("devices") + device.cv("whoami")
    if home.has_history:  # the first release had no page
        assert "thesis" in home.browser.get(report["web_url"], follow_redirects=True).text


def test_a_released_client_reads_and_writes_on_the_new_servers(home):
    """The desktop still has its cache, so it learns of the changes from the feed."""
    with home.laptop.mounted() as cloud:
        (cloud / "old name").write_text("new client")
        called(
            libc.renameat2(
                AT_FDCWD, bytes(cloud / "old name"), AT_FDCWD, bytes(cloud / "new name"), RENAME_WHITEOUT
            )
        )
    with home.desktop.mounted(*WITH_ACLS) as cloud:
        assert differences(home.changed, cloud / "files", "--no-times") == []
        assert (cloud / "old name").stat().st_mode == stat.S_IFCHR
        with (cloud / "new name").open("a") as file:
            file.write(", released client")
        assert "bob" in home.desktop.cv("who", cloud / "shared")
        assert "ann" in home.desktop.cv("log", cloud)
    with home.laptop.mounted() as cloud:
        assert (cloud / "new name").read_text() == "new client, released client"


def test_a_released_client_reads_a_file_that_names_stored_bytes_again(home):
    part = os.urandom(3_000_000)
    changed = part[2_000_000:] + bytes(1_000_000) + part + b"new" + part
    with home.laptop.mounted() as cloud:
        for contents in (part + bytes(1_000_000), changed):
            (cloud / "reused").write_bytes(contents)
            home.laptop.cv("sync", cloud)
        assert home.laptop.status()["mounts"][0]["reused_bytes"] > 6_000_000
    with home.desktop.mounted(*WITH_ACLS) as cloud:
        assert (cloud / "reused").read_bytes() == changed


@pytest.mark.skipif(os.geteuid() != 0, reason="needs root")
def test_a_new_mount_uploads_every_byte_to_the_servers_of_a_release_that_cannot_pin_chunks_again(tmp_path):
    release = "3aa67781"
    with contextlib.closing(Household(release, install(release, tmp_path))) as home:
        home.up()
        device, contents = home.device(), os.urandom(3_000_000)
        device.sign("signup", home.url, "ann")
        with device.mounted() as cloud:
            for name in ("first", "second"):
                (cloud / name).write_bytes(contents)
                device.cv("sync", cloud)
            assert device.status()["mounts"][0]["reused_bytes"] == 0
        with home.new_device_of_ann().mounted() as cloud:
            assert (cloud / "second").read_bytes() == contents


def test_a_released_client_works_through_any_metaserver_while_its_space_moves(home):
    cluster, operator = home.cluster, home.operator
    with home.desktop.mounted(*WITH_ACLS) as cloud:
        ((space,),) = cluster.sql("select distinct space from meta.dentries where name = 'random'::bytea")
        try:
            operator.up("--metaservers", 3)
            wait_until(lambda: home_of(cluster, space) not in ("", "metaserver-1"), 60, "the space has moved")
            write_synced(cloud / "moved", "forwarded")
            away = home_of(cluster, space)
            cluster.kill(away)
            write_synced(cloud / "moved again", "after the death of the home")
            wait_until(lambda: home_of(cluster, space) not in ("", away), 60, "the space has a new home")
        finally:
            operator.up("--metaservers", 1)
    with home.laptop.mounted() as cloud:
        assert (cloud / "moved").read_text() == "forwarded"
        assert (cloud / "moved again").read_text() == "after the death of the home"


@with_history
def test_a_released_client_uses_a_folder_in_which_a_rename_of_a_new_one_is_pending(home):
    with home.laptop.mounted(*SLOW) as new, home.desktop.mounted() as old:
        check_pending_rename(new, old, home.laptop.cv)
        shutil.rmtree(new / "downloads")


def write_synced(path, text):
    with path.open("w") as file:
        file.write(text)
        file.flush()
        os.fsync(file.fileno())


@with_history
def test_the_trash_and_the_versions_of_a_release_are_listed_as_before(home):
    device = home.new_device_of_ann()
    with device.mounted() as cloud:
        assert home.past_of(device, cloud / "tidied") == home.past


@with_history
def test_the_history_of_a_release_is_restored_by_new_and_released_clients_together(home):
    with home.laptop.mounted("-o", "relatime") as new, home.desktop.mounted() as old:
        for device in (home.laptop, home.desktop):
            assert (device.cloud / "thesis/.snapshots/draft/text").read_text() == "first thesis"
            assert (device.cloud / "thesis/text").read_text() == "second thesis"
            assert "notes" in device.cv("trash", device.cloud)
        home.laptop.cv("restore", new / "thesis/text")
        home.desktop.cv("restore", old / "thesis/notes")
        assert (old / "thesis/text").read_text() == "first thesis"
        assert (new / "thesis/notes").read_text() == "deleted later"


@with_history
def test_a_conflict_of_a_release_is_still_listed_with_both_versions(home):
    laptop = home.laptop
    with laptop.mounted() as cloud:
        assert "both" in laptop.cv("conflicts", cloud)
        assert sorted(path.read_text() for path in cloud.glob("both*")) == ["desktop", "laptop"]


@with_offsite
def test_the_pins_of_a_release_are_read_at_a_first_start_without_a_network(home):
    tablet = home.tablet
    tablet.programs = CURRENT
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
    next_code = home.authenticator.at(time.time() + 30)  # the enrolment may have used the present one
    codes = next_code, "", home.used_code, home.recovery_codes[0]
    assert [home.accepts_carol(code, home.device()) for code in codes] == [True, False, False, True]


@with_offsite
def test_the_bucket_of_a_release_is_read_and_stays_the_clusters_own(home):
    with home.new_device_of_ann().mounted() as cloud:
        assert not home.disks_have(ARCHIVED)
        assert (cloud / "archived").read_bytes() == ARCHIVED
    wait_until(lambda: home.laptop.json("bucket", "list", *home.at)[0]["state"] == "up", 60, "it is up", 1)


@with_mail
def test_the_mail_server_the_addresses_and_the_mailed_links_of_a_release_work(home):
    assert home.post("/v1/reset/look", secret=home.reset_secret).raise_for_status().json()["user"] == "ann"
    home.post("/v1/signup", user="dave", password=PASSWORD, invite=home.invitation).raise_for_status()
    for account, address in (("ann", ANN), ("dave", DAVE)):
        home.post("/v1/reset/begin", account=account).raise_for_status()
        assert f"“{account}”" in home.box.take(address, "new password")


@with_mail
def test_the_shares_of_files_and_with_teams_the_notices_and_the_favourites_of_a_release_stay(home):
    with home.bob.mounted("--grant", home.team_grant["id"]) as cloud:
        assert (cloud / "plan").read_text() == "the plan"
    with home.new_device_of_ann().mounted() as cloud:  # as Emacs saves
        (cloud / "offer").rename(cloud / "offer~")
        (cloud / "offer").write_text("the new offer")
    with home.visitor("bob") as bob:
        assert bob.get(f"/file/{home.file_grant['id']}/file").text == "the new offer"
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
    assert httpx.get(home.letter_link["url"] + "/file", trust_env=False, timeout=60).text == DRAFTS[1]


@with_items
def test_the_vault_of_a_release_is_opened_and_written_by_new_and_released_clients(home):
    with home.laptop.mounted(), home.open_vault(home.laptop) as plain:
        assert (plain / "diary").read_text() == "dear diary"
        (plain / "diary").write_text("after the upgrade")
    with home.desktop.mounted(*WITH_ACLS), home.open_vault(home.desktop) as plain:
        assert (plain / "diary").read_text() == "after the upgrade"
        (plain / "diary").write_text("by the release")


def export(home, *options):
    to = home.cluster.new_path("export")
    alone = os.environ | {"CLOUDVERGE_DATA_DIR": str(home.folder / "no cluster")}
    program("cv", "export", *home.target, "--space", "ann", "--to", to, *options, within_s=180, env=alone)
    assert (to / "ann" / "archived").read_bytes() == ARCHIVED
    return to / "ann" / "files"


@with_offsite
def test_the_offsite_target_of_a_release_is_checked_exported_and_continued(home):
    home.laptop.cv("offsite", "check", *home.target, "--all", *home.at)
    assert differences(home.stored, export(home, "--at", home.offsite_backup)) == []
    home.operator.cv("offsite", "run")
    listed = home.laptop.json("offsite", "list", *home.at)
    assert home.offsite_backup in [row["name"] for row in listed[:-1]]
    assert differences(home.changed, export(home), "--no-times") == []
    home.laptop.cv("offsite", "check", *home.target, "--all", *home.at)


@with_history
def test_a_backup_of_a_release_is_restored_with_its_history(home):
    (backup,) = (home.folder / "backups").iterdir()
    home.laptop.cv("restore-backup", backup, *home.at, "--yes")
    with home.new_device_of_ann().mounted() as cloud:
        assert differences(home.stored, cloud / "files") == []
        assert (cloud / "thesis/.snapshots/draft/notes").read_text() == "deleted later"
    assert_consistent(lambda: home.laptop.attempt("cv", "fsck", *home.at))


@with_offsite
def test_the_offsite_backup_of_a_release_restores_a_lost_machine_which_continues_the_target(home):
    home.laptop.cv("down", "--force", *home.at)
    shutil.rmtree(home.cluster.home)
    home.laptop.cv("restore-backup", *home.target, "--at", home.offsite_backup, *home.at, "--yes")
    home.up()
    with home.new_device_of_ann().mounted() as cloud:
        assert differences(home.stored, cloud / "files") == []
        assert (cloud / "thesis/.snapshots/draft/notes").read_text() == "deleted later"
        (cloud / "files" / "restored").write_text("after the restore")
    assert_consistent(lambda: home.laptop.attempt("cv", "fsck", *home.at))
    home.laptop.cv("offsite", "set", *home.target, "--take-over", *home.at)
    home.laptop.cv("offsite", "run", *home.at)
    assert (export(home) / "restored").read_text() == "after the restore"
