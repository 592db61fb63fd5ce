"""File managers show the pictures of a mount without downloading them."""

import contextlib
import io
import os
import signal
import subprocess
import sys
from pathlib import Path
from unittest.mock import AsyncMock, Mock

import pytest
import trio
from PIL import Image

from cloudverge_client.account.choice import Wish
from cloudverge_client.account.client import run
from cloudverge_client.account.identity import Identity
from cloudverge_client.account.webpage import signed_in
from cloudverge_client.api.thumbnails import Original, Picture, cache_in, fetch, version_of
from cloudverge_mount.process.runningmounts import mount_at
from cloudverge_mount.process.thumbnails import opens
from cloudverge_mount.process.thumbnails.supply import AGAIN_S, MARKS
from cloudverge_mount.process.thumbnails.webvisit import FAILURES_MAX
from tests.fixtures.cluster import Cluster, Mount, program, wait_until
from tests.fixtures.needs import needs
from tests.fixtures.sharing import Sharer
from tests.mount.process.filemanagers import file_manager, photo, photos_on

pytestmark = [pytest.mark.slow, needs("bwrap"), needs("gdk-pixbuf-thumbnailer")]

ODD = "höhle 'a&b' [2] 50%; #1.jpg"
PAST_NS = 1_700_000_000_123_456_789  # Nautilus waits before it shows a new file
SMALL = (900, 600)


@pytest.fixture(scope="module")
def web_cluster():
    with contextlib.closing(Cluster(1, 1, {"CLOUDVERGE_WEB": "yes"})) as made:
        made.up()
        yield made


@pytest.fixture
def ann(web_cluster):
    yield Sharer(web_cluster, "ann")
    web_cluster.end_mounts()


def stored(user, pictures, *options):
    """A new mount in which these pictures are only online."""
    writer = user.mount()
    for name, contents in pictures.items():
        (writer / name).parent.mkdir(exist_ok=True)
        (writer / name).write_bytes(contents)
        os.utime(writer / name, ns=(PAST_NS, PAST_NS))
    writer.umount()
    return user.mount(*options)


def state(path):
    return os.getxattr(path, "user.cloudverge.state").decode()


def gets_file(path, home, size=256, user=None):
    """Whether GNOME's thumbnailer can read the picture. It runs in a sandbox, as Nautilus starts it."""
    (home / "tmp").mkdir(exist_ok=True)
    inside = "/tmp/gnome-desktop-file-to-thumbnail.jpg"
    command = [
        *("bwrap", "--bind", "/", "/", "--bind", home / "tmp", "/tmp", "--ro-bind", path, inside),
        *(
            "gdk-pixbuf-thumbnailer",
            "-s",
            str(size),
            f"file://{inside}",
            "/tmp/gnome-desktop-thumbnailer.png",
        ),
    ]
    environment = {"PATH": os.defpath, "HOME": str(home)}
    done = subprocess.run(command, env=environment, capture_output=True, text=True, check=False, user=user)
    assert not done.returncode or "Permission denied" in done.stderr, done.stderr
    return not done.returncode


def is_replaced(path, home):
    """Whether the desktop has the server's thumbnail instead."""
    return not gets_file(path, home) and known(path, home).has(256) and state(path) == "online"


def known(path, home):
    return Picture(bytes(path), int(path.stat().st_mtime), cache_in({"HOME": str(home)}))


def helpers(user):
    return [each["id"] for each in user.ask("GET", "/v1/devices") if each["name"].startswith("thumbnails on")]


@needs("Xvfb")
@needs("xdotool")
@pytest.mark.parametrize(
    "name", [pytest.param(each, marks=needs(each)) for each in ("nautilus", "dolphin", "thunar")]
)
def test_a_file_manager_shows_30_photos_and_downloads_at_most_a_tenth(ann, tmp_path, name):
    pictures = {f"photos/höhle {number:02}.jpg": photo() for number in range(30)}
    mount = stored(ann, pictures)
    *others, last = pictures
    with file_manager(name, tmp_path, mount / "photos") as display:
        wait_until(lambda: photos_on(display), 120, "the first photo is shown", every_s=0.5)
        subprocess.run(["cp", mount / last, tmp_path / "copy"], check=True)
        assert subprocess.check_output(["cat", mount / last]) == pictures[last]
        # After its window has grown, Thunar often shows only the 16 photos that were visible at first.
        wanted = 12 if name == "thunar" else 30
        wait_until(lambda: photos_on(display) >= wanted, 120, "the photos are shown", every_s=0.5)
    wait_until(lambda: state(mount / last) == "cached", 30, "the cache is written")
    assert (tmp_path / "copy").read_bytes() == pictures[last]
    assert [state(mount / each) for each in others].count("cached") <= (3 if name == "dolphin" else 0)
    downloaded = sum(each.stat().st_blocks * 512 for each in (mount.cache / "blocks").rglob("*"))
    assert 0 <= downloaded - len(pictures[last]) <= sum(map(len, pictures.values())) / 10
    assert len(helpers(ann)) == 1


def test_a_refusal_leaves_a_thumbnail_and_no_mark_of_failure(ann, tmp_path):
    mount = stored(ann, {ODD: photo(SMALL)})
    assert is_replaced(mount / ODD, tmp_path)
    assert Image.open(io.BytesIO(known(mount / ODD, tmp_path).file_in("large").read_bytes())).width == 256
    mark = known(mount / ODD, tmp_path).file_in(MARKS)
    mark.parent.mkdir(parents=True)
    mark.touch()
    wait_until(lambda: not mark.exists(), 10, "the mark is removed")
    wait_until(
        lambda: gets_file(mount / ODD, tmp_path), 3 * AGAIN_S, "one that returns gets the file", every_s=1
    )


def test_other_programs_get_the_file(ann, tmp_path):
    pictures = {f"{number}.jpg": photo(SMALL) for number in range(3)}
    mount = stored(ann, pictures)
    assert (mount / "0.jpg").read_bytes() == pictures["0.jpg"]
    subprocess.run(["gio", "copy", mount / "1.jpg", tmp_path / "copy"], check=True)
    assert (tmp_path / "copy").read_bytes() == pictures["1.jpg"]
    subprocess.run(["gdk-pixbuf-thumbnailer", "-s", "256", mount / "2.jpg", tmp_path / "own.png"], check=True)
    assert not helpers(ann)


def test_in_doubt_a_thumbnailer_gets_the_file(ann, tmp_path):
    names = ("cached.jpg", "pinned.jpg", "changed.jpg", "earlier.jpg", "large.jpg")
    stored(ann, {"apart/control.jpg": photo(SMALL)}).umount()  # or it is read ahead with the others
    mount = stored(ann, {name: photo(SMALL) for name in names} | {"tiny.jpg": photo((200, 200))})
    program("cv", "snapshot", mount.path, "then")
    assert gets_file(mount / ".snapshots/then/earlier.jpg", tmp_path)
    assert gets_file(mount / "large.jpg", tmp_path, size=512)
    assert gets_file(mount / "tiny.jpg", tmp_path)
    (mount / "cached.jpg").read_bytes()
    wait_until(lambda: state(mount / "cached.jpg") == "cached", 30, "the picture is in the cache")
    assert gets_file(mount / "cached.jpg", tmp_path)
    program("cv", "pin", mount / "pinned.jpg")
    assert gets_file(mount / "pinned.jpg", tmp_path)
    with (mount / "changed.jpg").open("ab", buffering=0) as file:
        file.write(b"more")
        assert gets_file(mount / "changed.jpg", tmp_path)
    assert not helpers(ann)
    assert is_replaced(mount / "apart/control.jpg", tmp_path)


@pytest.mark.skipif(os.geteuid() != 0, reason="needs root")
def test_a_thumbnailer_of_another_user_gets_the_file(web_cluster, ann):
    mount, home = stored(ann, {"a.jpg": photo(SMALL)}, "-o", "allow_other"), web_cluster.new_path("home")
    (home / "tmp").mkdir(parents=True)
    (home / "tmp").chmod(0o777)
    mount.path.chmod(0o755)
    assert gets_file(mount / "a.jpg", home, user="nobody")
    assert not helpers(ann)


def test_a_picture_that_this_mount_has_uploaded_and_freed_stays_online(ann, tmp_path):
    mount = ann.mount()
    (mount / "new.jpg").write_bytes(photo(SMALL))
    (mount / "new.jpg").rename(mount / "a.jpg")
    mount.sync()
    program("cv", "evict", mount / "a.jpg")
    assert is_replaced(mount / "a.jpg", tmp_path)


def test_a_picture_that_the_server_cannot_read_is_left_to_the_thumbnailer(ann, tmp_path):
    written = io.BytesIO()
    Image.open(io.BytesIO(photo(SMALL))).save(written, "ICO", sizes=[(256, 256)], bitmap_format="bmp")
    mount = stored(ann, {"odd.jpg": written.getvalue() + bytes(300_000)})
    assert gets_file(mount / "odd.jpg", tmp_path)


def test_the_option_turns_it_off(ann, tmp_path):
    mount = stored(ann, {"a.jpg": photo(SMALL)}, "-o", "nothumbnails")
    assert gets_file(mount / "a.jpg", tmp_path)
    assert not helpers(ann)


def test_a_machine_token_gets_the_file(ann, tmp_path):
    mount = stored(ann, {"photos/a.jpg": photo(SMALL)})
    root = (mount / "photos").stat().st_ino
    made = ann.ask("POST", "/v1/grants", space=ann.space, root=root, path="photos", rw=False, label="frame")
    (tmp_path / "token").write_text(made["token"])
    (tmp_path / "token").chmod(0o600)
    assert gets_file(ann.mount("--token-file", tmp_path / "token") / "a.jpg", tmp_path)


def test_a_page_that_does_not_answer_gets_no_device(web_cluster, ann, tmp_path):
    mount = stored(ann, {"a.jpg": photo(SMALL)})
    with web_frozen(web_cluster):
        assert gets_file(mount / "a.jpg", tmp_path)
        assert not helpers(ann)


@contextlib.contextmanager
def web_frozen(cluster):
    os.kill(pid := cluster.server("web")["pid"], signal.SIGSTOP)
    try:
        yield
    finally:
        os.kill(pid, signal.SIGCONT)


def test_a_frozen_page_delays_only_the_first_pictures(web_cluster, ann, tmp_path):
    first, *late, last = names = [f"{number}.jpg" for number in range(FAILURES_MAX + 2)]
    mount = stored(ann, {name: photo(SMALL) for name in names})
    assert is_replaced(mount / first, tmp_path)
    with web_frozen(web_cluster):
        assert all(gets_file(mount / name, tmp_path) for name in late)
    assert gets_file(mount / last, tmp_path)  # the mount does not ask, although the page would answer now


def test_a_thumbnail_of_another_version_is_not_taken(web_cluster, ann):
    mount = stored(ann, {"a.jpg": photo(SMALL)})

    def original():
        found = (mount / "a.jpg").stat()
        return Original(
            ann.space, None, b"/a.jpg", version_of(found.st_size, found.st_mtime_ns, found.st_ctime_ns)
        )

    before = original()
    (mount / "a.jpg").write_bytes(photo(SMALL, colour=(0, 200, 0)))
    os.utime(mount / "a.jpg", ns=(PAST_NS, PAST_NS))
    mount.sync()
    versions = before, original()

    async def ask(people):
        async with signed_in(people, "test") as page:
            return [await fetch(page, each, 128) for each in versions]

    old, new = run(Wish("", web_cluster.home, ann.name), ask)
    assert not old
    assert Image.open(io.BytesIO(new)).getpixel((9, 9))[1] > 150


def test_one_sign_in_serves_all_spaces_and_ends_with_the_mount(web_cluster, ann, tmp_path):
    bob = Sharer(web_cluster, "bob")
    ann.give(stored(ann, {"trip/a.jpg": photo(SMALL)}), "trip", bob)
    team = ann.team(editor=bob)
    writer = ann.mount("--space", team)
    (writer / "b.jpg").write_bytes(photo(SMALL))
    writer.umount()
    stored(bob, {"own.jpg": photo(SMALL)}).umount()
    path, environment = web_cluster.new_path("m"), os.environ | {"XDG_STATE_HOME": str(tmp_path / "state")}
    program("cvmount", "--cluster", web_cluster.home, "--user", bob.name, path, env=environment)
    mount = web_cluster.adopt(Mount(path, Path(mount_at(path).cache_dir), bob.name))
    wait_until(lambda: len(list(path.glob("Shared/*/*.jpg"))) == 2, 30, "the shares are mounted")
    assert not helpers(bob)
    for each in (mount / "own.jpg", *path.glob("Shared/*/*.jpg")):
        assert is_replaced(each, tmp_path), each
    assert len(helpers(bob)) == 1
    mount.umount()
    assert not helpers(bob)


def test_a_revoked_sign_in_is_replaced(ann, tmp_path):
    names = [f"{number}/a.jpg" for number in range(12)]
    mount, left = stored(ann, {name: photo() for name in names}), reversed(names)  # against the read-ahead
    assert is_replaced(mount / next(left), tmp_path)
    (revoked,) = helpers(ann)
    ann.ask("DELETE", f"/v1/devices/{revoked}")
    wait_until(
        lambda: is_replaced(mount / next(left), tmp_path) and helpers(ann), 60, "it signs in again", every_s=5
    )


def test_the_sign_in_ends_with_that_of_the_mount(ann, tmp_path):
    mount = stored(ann, {"a.jpg": photo(SMALL)})
    assert is_replaced(mount / "a.jpg", tmp_path)
    ann.ask("DELETE", f"/v1/devices/{ann.device}")
    wait_until(lambda: not helpers(ann), 90, "the device has ended")


def test_a_program_gets_the_file_after_an_upgrade_has_removed_our_modules(monkeypatch):
    monkeypatch.setitem(sys.modules, "cloudverge_mount.process.thumbnails.supply", None)
    monkeypatch.setattr(opens, "THREADS", (b"",))
    files, space, config = Mock(open=AsyncMock()), Mock(identity=Mock(Identity)), Mock(mountpoint="/m")
    space.vfs.ledger.rows.node().row.size, config.options.nothumbnails = 2 * opens.SMALL_BYTES, False
    watched = opens.ThumbnailerOpens(Mock(), trio.Event()).watch(files, space, config)

    async def open_file():
        return await watched.open(2, os.O_RDONLY, Mock(uid=os.getuid(), pid=os.getpid()))

    assert trio.run(open_file) is files.open.return_value
