"""The desktop program in the system's Python, on a real screen, with real clusters."""

import configparser
import contextlib
import os
import re
import shlex

import httpx
import pyotp
import pytest

from cloudverge_cli.commands.trust import fingerprint_of
from tests.cli.desktop.nautilus import desktop, desktop_program, install
from tests.fixtures.accounts import PASSWORD
from tests.fixtures.cluster import Cluster, detach, is_mounted, program, try_program
from tests.fixtures.needs import needs
from tests.web.browsing import Visitor

pytestmark = [pytest.mark.slow, needs("nautilus"), needs("Xvfb"), needs("dbus-daemon")]

ODD = os.fsdecode(b"-r $(x) <b>%s'\xff")


@pytest.fixture
def laptop(tmp_path):
    """The environment of a desktop with sign-ins of its own."""
    folders = {f"XDG_{kind}_HOME": str(tmp_path / kind) for kind in ("CONFIG", "STATE", "CACHE")}
    with desktop(tmp_path) as environment:
        environment |= folders
        try:
            yield environment
        finally:
            try_program("cvumount", "--force", tmp_path / "cloud", env=environment)
            detach(tmp_path / "cloud")


def test_a_first_start_signs_in_through_the_browser_and_a_later_one_undoes_an_eject(
    cluster, laptop, tmp_path
):
    folder = tmp_path / "cloud"
    with Visitor(cluster.report["web_url"]) as ann, desktop_program(laptop) as window:
        ann.sign_up()
        window.fill(cluster.report["web_url"], str(tmp_path))
        window.press("Continue")
        window.expect_text("is not empty")
        window.fill(cluster.report["web_url"], "~/cloud")
        window.press("Continue")
        page = window.opened()
        code = re.search(r"code there\.\n(.+)", window.ask("texts"))[1]
        ann.post(page, data={"code": code, "agree": "1"}).raise_for_status()
        assert window.opened().endswith(str(folder))
        (folder / "letter.txt").write_text("Dear Bob")
        window.expect_text("letter.txt")
        window.expect_text("Everything is uploaded")
        assert (tmp_path / "autostart").read_text() == f"autostart -- {folder}\n"

        program("cvumount", folder, env=laptop)
        window.expect_text("Your folder is not connected")

    with desktop_program(laptop) as window:
        window.expect_text("Everything is uploaded")
        assert (folder / "letter.txt").read_text() == "Dear Bob"
        cluster.down()
        (folder / "offline.txt").write_text("later")
        window.expect_text("The server cannot be reached")
        window.expect_text("to upload: ")

        detach(folder)  # as the eject button does
        window.expect_text("Some changes are only on this computer")
        window.press("Connect")
        window.expect_text("The server cannot be reached")
        assert (folder / "offline.txt").read_text() == "later"


def test_changes_that_an_earlier_account_has_not_sent_stay_in_view(laptop, tmp_path):
    """The folder is a symlink to another disk, as it often is."""
    (folder := tmp_path / "disk").mkdir()
    (tmp_path / "cloud").symlink_to(folder)
    (journal := tmp_path / "STATE/cloudverge/earlier/journal").mkdir(parents=True)
    (journal / "1.log").mkdir()  # a journal that cannot be read counts as unsent
    with contextlib.closing(Cluster()) as cluster, contextlib.ExitStack() as stack:
        stack.callback(detach, folder)
        stack.callback(try_program, "cvumount", "--force", folder, env=laptop)
        with desktop_program(laptop | {"CLOUDVERGE_DATA_DIR": str(cluster.home)}) as window:
            window.press("I have no server…")
            window.press("Keep the files on this computer")
            window.expect_text("Open the folder")
            window.expect_text("with changes that are not uploaded")
            assert "No change waits" not in window.ask("texts")
            (journal / "1.log").rmdir()
            window.expect_text("Everything is uploaded")


def test_a_revoked_device_signs_in_again_and_sends_its_unsent_changes(cluster, laptop, tmp_path):
    signup = ("signup", cluster.report["auth_url"], "--user", "ann", "--password-stdin")
    program("cv", *signup, env=laptop, input=PASSWORD)
    with desktop_program(laptop) as window:
        window.press(f"Continue as ann at {cluster.report['auth_url']}")
        window.expect_text("Everything is uploaded")
        program("cv", "limit", "--path", tmp_path / "cloud", "upload=16K", env=laptop)
        (tmp_path / "cloud/unsent").write_bytes(data := os.urandom(4 << 20))
        other = laptop | {"XDG_CONFIG_HOME": str(tmp_path / "other")}
        program("cv", "login", *signup[1:], "--device", "other", env=other, input=PASSWORD)
        program("cv", "passwd", "--password-stdin", env=other, input=f"{PASSWORD}\n{PASSWORD}2\n")

        window.press("Sign in again")
        window.fill("ann", f"{PASSWORD}2")
        window.press("Continue")
        window.expect_text("Uploading…")
        program("cv", "limit", "--path", tmp_path / "cloud", "upload=1G", env=laptop)
        window.expect_text("Everything is uploaded")
        program("cv", "evict", tmp_path / "cloud/unsent", env=laptop)
        assert (tmp_path / "cloud/unsent").read_bytes() == data


def test_a_self_signed_server_needs_its_fingerprint_and_an_invitation_creates_the_account(laptop, tmp_path):
    with contextlib.closing(Cluster(1, 1, {"CLOUDVERGE_WEB": "yes"}, tls=True)) as cluster:
        report = cluster.up()
        fingerprint = fingerprint_of((cluster.home / report["ca"]).read_text())
        invitation = (cluster.home / "secrets/admin-invitation").read_text().strip()
        cluster.sql("insert into auth.factors_required default values")
        with desktop_program(laptop) as window:
            window.fill(f"{report['web_url']}/sign-up?invite={invitation}")
            window.press("Continue")
            window.expect_text("Create your account")
            window.fill("ann", PASSWORD, PASSWORD)
            window.press("Continue")
            window.expect_text("Check the server")
            window.fill("0" * 64)
            window.press("Continue")
            window.expect_text("The server has another fingerprint")
            assert fingerprint[:9] not in window.ask("texts")
            window.fill(fingerprint)
            window.press("Continue")
            window.expect_text("Add this secret")
            app = pyotp.TOTP(re.search(r"app\.\n(.+)", window.ask("texts"))[1])
            window.fill(app.now())
            window.press("Continue")
            window.expect_text("Recovery codes")
            recovery_code = re.search(r"safe\.\n(.+)", window.ask("texts"))[1]
            window.press("Continue")
            window.expect_text("Everything is uploaded")
            assert "an administrator" in program("cv", "whoami", env=laptop)
            program("cvumount", tmp_path / "cloud", env=laptop)
            program("cv", "logout", env=laptop)

            window.press("Connect")
            window.press("Sign in again")
            window.fill("ann", "a wrong password")
            window.press("Continue")
            window.expect_text("is wrong")
            window.fill("ann", PASSWORD)
            window.press("Continue")
            window.expect_text("Second factor")
            window.fill(recovery_code)
            window.press("Continue")
            window.expect_text("Everything is uploaded")
        program("cvumount", tmp_path / "cloud", env=laptop)


def test_the_files_are_kept_on_this_computer_only_after_the_user_has_chosen_that(laptop, tmp_path):
    with contextlib.closing(Cluster()) as cluster:
        with desktop_program(laptop | {"CLOUDVERGE_DATA_DIR": str(cluster.home), "LANGUAGE": "de"}) as window:
            window.press("Ich habe keinen Server…")
            window.expect_text("keine Sicherung")
            assert not cluster.home.exists()
            window.press("Dateien auf diesem Computer speichern")
            window.expect_text("Alles ist hochgeladen")
        assert is_mounted(tmp_path / "cloud")
        program("cvumount", tmp_path / "cloud", env=laptop)


def test_each_entry_of_dolphin_and_thunar_takes_any_name_as_text(cluster, tmp_path):
    mount = cluster.mount()
    (file := mount / ODD).write_text("first")
    program("cv", "history", file)  # keeps this version
    file.write_text("second")
    with desktop(tmp_path) as environment:
        entries = menus(install(environment) / "share")

        def click(label, *paths):
            name, action, selection = shlex.split(entries[label])
            assert (name, selection) == ("cloudverge-desktop", "%F")
            return desktop_program(environment, action, *paths)

        for label, state in (("Keep on this device", b"pinned"), ("Free up space", b"online")):
            with click(label, file) as window:
                window.expect_end()
            assert os.getxattr(file, "user.cloudverge.state") == state
        with click("Share…", file) as window:
            page = httpx.get(window.opened(), follow_redirects=True, trust_env=False).raise_for_status()
            assert "$(x) &lt;b&gt;" in page.text
            assert page.url.query == b"share"
            window.expect_end()
        with click("Copy link", file) as window:
            window.expect_text("$(x) <b>%s'")
            assert window.ask("clipboard") == str(page.url).removesuffix("?share")
            window.press("Close")
            window.expect_end()
        with click("Versions", file) as window:
            window.press("Restore")
            window.expect_text("is restored")
            assert file.read_text() == "first"
        with click("Versions", mount.path) as window:
            assert window.opened().endswith(f"{mount.path}/.snapshots")
        with click("Share…", file, mount.path) as window:
            window.expect_text("Select only one")
        with click("Free up space", file, tmp_path) as window:
            window.expect_text("is not in your CloudVerge folder")


def menus(share):
    """The command of each label. Dolphin and Thunar must have the same ones."""
    found = []
    for files in ([share / "kio/servicemenus/cloudverge.desktop"], share.glob("Thunar/sendto/*")):
        found.append({})
        for file in files:
            (parser := configparser.ConfigParser(interpolation=None)).read(file, encoding="utf-8")
            for each in (each for each in parser.values() if "Exec" in each):
                found[-1][each["Name"].removeprefix("CloudVerge: ")] = each["Exec"]
    assert found[0] == found[1]
    return found[0]
