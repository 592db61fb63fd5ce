"""The journal and the spill of a release reach the recovery folder if the rules refuse the plan for them."""

import os

import pytest

from tests.releases.household import Household, differences
from tests.releases.installed import RELEASES, install

pytestmark = pytest.mark.timeout(900)

MOUNT_WITHOUT_A_PLAN = """
from unittest.mock import Mock
from cloudverge_client.journal.merging.plan import Plan
from cloudverge_protocol.errors import Code, Refused
Plan.decide = Mock(side_effect=Refused(Code.STALE, "this test refuses each plan"))
from cloudverge_cli.programs import cvmount
cvmount()
"""


@pytest.fixture(params=RELEASES)
def home(request, tmp_path):
    if os.geteuid() != 0 or not os.access("/dev/fuse", os.W_OK):
        pytest.skip("needs root and /dev/fuse")
    home = Household(request.param, install(request.param, tmp_path))
    try:
        home.fill()
        home.upgrade()
        yield home
    finally:
        home.close()


def test_all_unsent_work_of_a_release_is_set_aside(home):
    laptop = home.laptop
    with home.new_device_of_ann().mounted() as cloud:
        (cloud / "theirs").write_text("of another device")
    laptop.run("python", "-c", MOUNT_WITHOUT_A_PLAN, laptop.cloud)
    synced = laptop.attempt("cv", "sync", laptop.cloud)

    (words,) = laptop.home.glob("*/cloudverge/*/recovery/*.txt")
    copies = words.with_suffix("") / "files"
    assert synced.returncode != 0
    assert str(copies.parent) in synced.stdout + synced.stderr
    assert str(copies.parent) in str(laptop.status())
    found = {str(path.relative_to(copies)): path.read_bytes() for path in copies.rglob("*") if path.is_file()}
    wanted = ("folder/text", "new/uns\udce9nt", "new/renamed", "replaced")
    assert found == {name: (home.changed / name).read_bytes() for name in wanted}
    assert {
        "deleted 'files/deleted'",
        "renamed 'files/renamed' to 'files/new/renamed'",
        "set the attribute 'user.note' of 'files/new'",
    } <= set(words.read_text().splitlines())
    assert differences(home.stored, laptop.cloud / "files", "--no-times", "--no-acls", "--no-perms") == []
    assert (laptop.cloud / "theirs").read_text() == "of another device"
