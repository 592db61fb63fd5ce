"""The extension in real Nautilus, on a real mount."""

import os

import httpx
import pytest

from tests.cli.desktop.nautilus import nautilus
from tests.fixtures.cluster import program
from tests.fixtures.needs import needs

pytestmark = [pytest.mark.slow, needs("nautilus"), needs("Xvfb"), needs("dbus-daemon")]

ODD = os.fsdecode(b"-r $(x) <b>\xff")


def state(path):
    return os.getxattr(path, "user.cloudverge.state").decode()


def test_a_user_sees_the_states_and_keeps_frees_links_shares_and_restores_with_the_menu(cluster, tmp_path):
    mount = cluster.mount()
    folder, report = mount / "work", mount / "work/report.txt"
    folder.mkdir()
    (folder / "Shared").symlink_to(mount.path)
    (folder / f"{ODD}.txt").write_bytes(b"odd")
    report.write_text("first")
    program("cv", "history", report)  # keeps this version
    report.write_text("second")
    cluster.remount_cold(mount)

    with nautilus(tmp_path, folder) as files:
        files.expect_marks({"report.txt": "online", "Shared": ""})
        (odd,) = (name for name in files.ask("marks") if name.startswith("-r"))
        files.choose(odd, "Keep on this device")
        files.expect_marks({odd: "pinned"})
        assert state(folder / f"{ODD}.txt") == "pinned"
        files.choose(odd, "Free up space")
        files.expect_marks({odd: "online"})

        (folder / f"{ODD}.txt").rename(folder / "renamed.txt")
        files.choose("", "Keep on this device")
        files.expect_marks({"renamed.txt": "pinned", "report.txt": "pinned"})
        files.choose("report.txt", "Free up space")
        files.expect_text(f"{report} is in the pinned folder {folder}")
        files.press("Close")

        files.choose("report.txt", "Copy link")
        files.expect_text("only for people who have access already")
        address = files.ask("clipboard")
        assert address.endswith("/work/report.txt")
        assert httpx.get(address, headers={"accept": "text/html"}, trust_env=False).is_redirect
        assert "no links" in program("cv", "links", "--cluster", cluster.home, "--user", mount.user)
        files.press("Close")

        files.choose("", "Share…")
        page = httpx.get(files.opened(), follow_redirects=True, trust_env=False).raise_for_status()
        assert page.url.raw_path.endswith(b"/work?share")

        files.choose("report.txt", "Versions")
        files.press("Restore")
        files.expect_text("is restored")
        assert report.read_text() == "first"
        files.wait_for(lambda texts: "(5 bytes)" in texts, "select", "report.txt")
