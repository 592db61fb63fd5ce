"""``cv undo`` of a file that was edited and then moved over another one: no name gets contents that it never had."""

import subprocess

import pytest

from tests.fixtures.sharing import Sharer
from tests.history.conftest import record_always
from tests.history.test_exact import KIB, now, undo

LARGE = "p" * 600 * KIB


@pytest.fixture
def mount(cluster):
    ann = Sharer(cluster, "ann")
    cluster.sql("update auth.spaces set quota_bytes = $2 where name = $1", ann.name, 1000 * KIB)
    made = ann.mount()
    record_always(cluster, made)
    (made / "d").mkdir()
    return made


def texts(mount):
    return {each.name: each.read_text()[:9] for each in (mount / "d").iterdir()}


def edit_and_move(mount, later):
    """Returns the time before."""
    (mount / "d/public").write_text(LARGE)
    (mount / "d/diary").write_text("diary")
    mount.sync()
    since = now(mount)
    (mount / "d/public").write_text("edited")
    (mount / "d/public").replace(mount / "d/diary")
    if later:
        (mount / "d/diary").write_text(later)
    mount.sync()
    return since


@pytest.mark.parametrize("later", ["", "secret"])
def test_a_file_whose_earlier_contents_do_not_fit_the_quota_keeps_its_name(mount, later):
    since = edit_and_move(mount, later)
    (mount / "filler").write_text(LARGE)
    mount.sync()
    assert undo(mount, since, "d")["failed"]
    assert texts(mount) == {"diary": later or "edited"}
    (mount / "filler").unlink()
    mount.sync()
    assert undo(mount, since, "d")["failed"] == []
    assert texts(mount) == {"diary": "diary", "public": LARGE[:9]}


def test_contents_that_were_written_under_another_name_never_have_the_earlier_name(mount):
    """Not even between two steps, where the undo can be interrupted."""
    since = edit_and_move(mount, "secret")
    ino = (mount / "d/diary").stat().st_ino
    assert undo(mount, since, "d")["failed"] == []
    assert texts(mount) == {"diary": "diary", "public": LARGE[:9]}
    assert (mount / "d/public").stat().st_ino != ino


def test_a_moved_file_with_hard_links_gets_its_earlier_contents_under_all_its_names(mount):
    (mount / "d/a").write_text("first")
    (mount / "d/b").hardlink_to(mount / "d/a")
    (mount / "d/diary").write_text("diary")
    mount.sync()
    since = now(mount)
    (mount / "d/a").write_text("edited")
    (mount / "d/a").replace(mount / "d/diary")
    (mount / "d/diary").write_text("secret")
    mount.sync()
    assert undo(mount, since, "d")["failed"] == []
    assert texts(mount) == {"a": "first", "b": "first", "diary": "diary"}
    assert (mount / "d/a").samefile(mount / "d/b")


@pytest.mark.parametrize(
    "steps", ["mv public public.1; : > public; echo 2 >> public.1", "mv public diary; echo 2 >> diary"]
)
def test_a_result_that_fits_the_quota_comes_back_without_room_for_a_second_copy(mount, steps):
    (mount / "d/public").write_text(LARGE)
    (mount / "d/diary").write_text("diary")
    mount.sync()
    since = now(mount)
    subprocess.run(["sh", "-ec", f"echo 1 >> public; sync public; {steps}"], cwd=mount / "d", check=True)
    mount.sync()
    assert undo(mount, since, "d")["failed"] == []
    assert texts(mount) == {"diary": "diary", "public": LARGE[:9]}
    assert (mount / "d/public").read_text() == LARGE


@pytest.mark.parametrize(
    "steps",
    [
        "mv f x; mv x f; echo 1 >> f; sync f; mv f f~; echo n > f",
        "ln f x; rm x; echo 1 >> f; sync f; mv f f~; echo n > f",
        "echo 1 >> f; sync f; mv f f~; echo n > f; chmod 600 f~",
    ],
)
def test_a_file_that_was_written_only_under_its_own_name_comes_back_itself(mount, steps):
    """A copy would end its shares and links."""
    (mount / "d/f").write_text("first")
    mount.sync()
    since, ino = now(mount), (mount / "d/f").stat().st_ino
    subprocess.run(["sh", "-ec", steps], cwd=mount / "d", check=True)
    mount.sync()
    assert undo(mount, since, "d")["failed"] == []
    assert (texts(mount), (mount / "d/f").stat().st_ino) == ({"f": "first"}, ino)


def test_an_open_file_stays_if_the_quota_has_no_room_for_its_copy(mount):
    (mount / "d/log").write_text(LARGE)
    mount.sync()
    since = now(mount)
    steps = "echo 1 >> log; sync log; mv log log.1; : > log; echo 2 >> log.1"
    subprocess.run(["sh", "-ec", steps], cwd=mount / "d", check=True)
    mount.sync()
    with (mount / "d/log.1").open():
        assert undo(mount, since, "d")["failed"]
    assert (mount / "d/log.1").read_text() == LARGE + "1\n2\n"
