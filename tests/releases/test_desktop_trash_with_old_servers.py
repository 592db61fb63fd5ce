"""With the servers of the last release, a new mount gives no link to a backup, and erases nothing unseen."""

import contextlib

import httpx
import pytest

from tests.fixtures.waiting import wait_until
from tests.history.test_trash import TRASH, move
from tests.releases.household import Household
from tests.releases.installed import install

pytestmark = [pytest.mark.slow, pytest.mark.timeout(300)]
RELEASE = "056b1cea"


@pytest.fixture
def home(tmp_path):
    with contextlib.closing(Household(RELEASE, install(RELEASE, tmp_path))) as household:
        household.up()
        household.laptop.sign("signup", household.url, "ann")
        yield household


def test_an_undo_moves_no_link_of_a_file_on_released_servers(home):
    device = home.new_device_of_ann()
    with device.mounted() as cloud:
        (cloud / "f").write_text("first draft")
        device.cv("sync", cloud)
        url = device.json("link", cloud / "f")["url"]
        (cloud / "f").rename(cloud / "f~")
        (cloud / "f").write_text("redacted")
        for name in ("f", "f~"):
            move(cloud / name, cloud / TRASH / "files" / name)
        device.cv("sync", cloud)
        move(cloud / TRASH / "files/f~", cloud / "f~")

        def is_public():
            return httpx.get(url + "/file", trust_env=False).is_success

        wait_until(lambda: is_public() or "its link has ended" in str(device.status()))
        assert not is_public()


def test_cv_trash_does_not_ask_if_the_servers_cannot_spare_later_deletions(home):
    device = home.new_device_of_ann()
    with device.mounted() as cloud:
        (cloud / "seen").write_text("text")
        move(cloud / "seen", cloud / TRASH / "files/seen")
        device.cv("sync", cloud)
        assert "upgrade the servers" in device.attempt("cv", "trash", "--empty", cloud, typed="y\n").stderr
        assert "/seen" in device.cv("trash", cloud)
        device.cv("trash", "--empty", "--yes", cloud)
        assert "/seen" not in device.cv("trash", cloud)
