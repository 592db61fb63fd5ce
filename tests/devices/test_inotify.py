"""Programs that watch files hear of the changes of other devices, as if they had been made on this one."""

import contextlib
import os
import signal
import subprocess
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path

import pytest

from cloudverge_mount.process import eventcalls
from tests.devices.watcher import Watcher
from tests.fixtures.cluster import Mount, program, wait_until
from tests.fixtures.sharing import Sharer
from tests.fixtures.slowuploads import SLOW, VIDEO, finish_upload

QUIET_S = 1.5  # after this time, no further event of a change arrives
CLIP = VIDEO[:4_000_000]  # closed long before its first part has arrived
SAVED = [("MODIFY", "file"), ("CLOSE_WRITE", "file")]


@pytest.fixture
def watch() -> Iterator[Callable[..., Watcher]]:
    """Make watchers that end with the test."""
    made: list[Watcher] = []

    def make(*paths: os.PathLike[str]) -> Watcher:
        made.append(Watcher(*paths))
        return made[-1]

    yield make
    for watcher in made:
        watcher.close()


def heard_of(
    watcher: Watcher, change: Callable[[], object], *awaited: tuple[str, str]
) -> list[tuple[str, str]]:
    """The events of one change. ``awaited`` ones may come long after the first."""
    watcher.forget()
    change()
    for event in awaited:
        watcher.wait_for(*event)
    watcher.listen(60.0, quiet_s=QUIET_S)
    return watcher.said()


def skip_earlier_changes(watcher: Watcher, there: Path) -> None:
    """Events keep their order, so none of the set-up follows those of this marker in a watched folder."""
    (there / "marker").mkdir()
    watcher.wait_for("CREATE", "marker", 60)
    (there / "marker").rmdir()
    watcher.wait_for("DELETE", "marker", 60)


def overwrite(path: Path, text: str) -> None:
    """One change. A truncation before it would be a second one, which a busy machine commits earlier."""
    with path.open("r+") as file:
        file.write(text)


@pytest.fixture(params=["", "allow_other"], ids=["root", "checked"])
def folders(cluster, request):
    """One folder in the mounts of two devices. With allow_other, the kernel checks permissions."""
    options = ("-o", request.param) if request.param else ()
    ann = cluster.mount(*options)
    bob = cluster.mount(*options, user=ann.user)
    (ann / "folder").mkdir()
    (ann / "folder" / "file").write_text("first")
    ann.sync()
    assert (bob / "folder" / "file").read_text() == "first"
    return ann / "folder", bob / "folder"


def test_a_watched_folder_tells_once_what_another_device_does(folders, watch):
    there, here = folders
    watcher = watch(here)
    skip_earlier_changes(watcher, there)
    new, moved = there / "new", there / "moved"
    assert heard_of(watcher, new.touch) == [("CREATE", "new")]
    assert heard_of(watcher, lambda: overwrite(there / "file", "second"), *SAVED) == SAVED
    assert heard_of(watcher, lambda: new.rename(moved)) == [("MOVED_FROM", "new"), ("MOVED_TO", "moved")]
    assert watcher.heard[0].cookie == watcher.heard[1].cookie != 0
    assert heard_of(watcher, moved.unlink) == [("DELETE", "moved")]
    assert heard_of(watcher, lambda: (there / "sub").mkdir()) == [("CREATE", "sub")]
    assert heard_of(watcher, (there / "sub").rmdir) == [("DELETE", "sub")]
    assert heard_of(watcher, lambda: (there / "file").chmod(0o600)) == [("ATTRIB", "file")]
    assert sorted(os.listdir(here)) == sorted(os.listdir(there)) == ["file"]
    assert (here / "file").read_text() == "second"


def check_told_after_the_upload(watch, slow, there, here, name, mode):
    watcher = watch(here)
    skip_earlier_changes(watcher, there)
    watcher.forget()
    with (there / name).open(mode) as file:
        file.write(CLIP)
    size = (there / name).stat().st_size
    wait_until(lambda: (here / name).exists() and (here / name).stat().st_size == size, 30, "it is closed")
    skip_earlier_changes(watcher, there)
    assert ("CLOSE_WRITE", name) not in watcher.said()
    saved = [("MODIFY", name), ("CLOSE_WRITE", name)]
    assert heard_of(watcher, lambda: finish_upload(slow.path), *saved) == saved
    assert (here / name).read_bytes().endswith(CLIP)


@pytest.mark.parametrize(("name", "mode"), [("new", "wb"), ("file", "r+b"), ("file", "ab")])
def test_a_closed_file_is_told_as_written_when_its_bytes_have_arrived(cluster, watch, name, mode):
    slow = cluster.mount(*SLOW)
    other = cluster.mount(user=slow.user)
    (slow / "file").write_text("first")
    slow.sync()
    assert os.listdir(other.path) == ["file"]
    check_told_after_the_upload(watch, slow, slow.path, other.path, name, mode)


@pytest.mark.parametrize(("name", "mode"), [("new", "wb"), ("file", "r+b")])
def test_a_guest_hears_of_the_end_of_an_upload(cluster, watch, name, mode):
    ann, bob = Sharer(cluster, "ann"), Sharer(cluster, "bob")
    slow = ann.mount(*SLOW)
    (slow / "given").mkdir()
    (slow / "given/file").write_text("first")
    guest = bob.mount("--grant", ann.give(slow, "given", bob, rw=True))
    assert os.listdir(guest.path) == ["file"]
    check_told_after_the_upload(watch, slow, slow / "given", guest.path, name, mode)


@pytest.mark.parametrize("rw", [True, False])
def test_a_guest_hears_once_of_changes_in_place_also_after_a_move(cluster, watch, rw):
    ann, bob = Sharer(cluster, "ann"), Sharer(cluster, "bob")
    owner = ann.mount()
    there = owner / "given"
    (there / "sub").mkdir(parents=True)
    (there / "file").write_text("first")
    here = bob.mount("--grant", ann.give(owner, "given", bob, rw=rw)).path
    assert (os.listdir(here / "sub"), (here / "file").read_text()) == ([], "first")
    watcher = watch(here, here / "sub")
    skip_earlier_changes(watcher, there)
    assert heard_of(watcher, lambda: overwrite(there / "file", "later"), *SAVED) == SAVED
    assert heard_of(watcher, lambda: (there / "file").chmod(0o600)) == [("ATTRIB", "file")]
    heard_of(watcher, lambda: (there / "file").rename(there / "sub/file"), ("MOVED_TO", "file"))
    assert (here / "sub/file").read_text() == "later"
    assert heard_of(watcher, lambda: overwrite(there / "sub/file", "final"), *SAVED) == SAVED


@pytest.fixture
def given(cluster):
    """The mount of an owner, and that of a guest in its folder "given"."""
    ann, bob = Sharer(cluster, "ann"), Sharer(cluster, "bob")
    owner = ann.mount()
    for name in ("a", "b"):
        (owner / "given" / name).mkdir(parents=True)
    return owner, bob.mount("--grant", ann.give(owner, "given", bob, rw=True))


def test_a_guest_hears_of_a_change_under_the_hard_link_that_it_watches(given):
    owner, guest = given
    (owner / "given/a/file").write_text("first")
    os.link(owner / "given/a/file", owner / "given/b/file")
    owner.sync()
    for folder in ("a", "b"):
        assert os.listdir(guest / folder) == ["file"]
    for folder in ("a", "b"):
        with contextlib.closing(Watcher(guest / folder)) as watcher:
            skip_earlier_changes(watcher, owner / "given" / folder)
            assert heard_of(watcher, partial(overwrite, owner / "given/a/file", folder), *SAVED) == SAVED


def test_a_guest_hears_of_what_is_moved_in_from_outside(given, watch):
    def move(name, place):
        return heard_of(watcher, lambda: (owner / name).rename(owner / "given" / place))

    owner, guest = given
    (owner / "folder").mkdir()
    for name in ("file", "other", "given/stays"):
        (owner / name).write_text("text")
    owner.sync()
    assert (len(os.listdir(guest.path)), os.listdir(guest / "a")) == (3, [])
    watcher = watch(guest.path, guest / "a")
    skip_earlier_changes(watcher, owner / "given")
    told = move("file", "file")
    assert (told[0], told[-1], {name for _, name in told}) == (("CREATE", "file"), SAVED[-1], {"file"})
    assert move("folder", "a/folder") == [("CREATE", "folder")]
    assert move("other", "stays")[-1] == ("MOVED_TO", "stays")


def test_a_guest_hears_of_a_write_that_arrives_together_with_a_move_from_outside(given, watch):
    def change():
        os.kill(guest.pid, signal.SIGSTOP)
        try:
            overwrite(owner / "given/file", "later")
            (owner / "other").rename(owner / "given/other")
            owner.sync()
        finally:
            os.kill(guest.pid, signal.SIGCONT)

    owner, guest = given
    for name in ("given/file", "other"):
        (owner / name).write_text("first")
    owner.sync()
    assert sorted(os.listdir(guest.path)) == ["a", "b", "file"]
    watcher = watch(guest.path)
    skip_earlier_changes(watcher, owner / "given")
    told = heard_of(watcher, change, ("CREATE", "other"), *SAVED)
    assert [each for each in told if each[1] == "file"] == SAVED


def test_a_guest_hears_once_of_its_own_changes_while_files_are_moved_in(given, watch):
    def move_in():
        for name in names:
            (owner / name).rename(owner / "given" / name)
            wait_until((guest / name).exists)

    def change():
        with ThreadPoolExecutor(1) as pool:
            moving = pool.submit(move_in)
            # Each move makes a guest compare all names. Above 500, it may tell only that the folder has changed.
            while not moving.done() and len(made) < 400:
                own = guest / f"own{len(made)}"
                made.append(own.name)
                own.write_text("own")
                overwrite(own, "later")
                own.chmod(0o600)
            moving.result()

    owner, guest = given
    names = [f"moved{number}" for number in range(12)]
    made = []
    for name in names:
        (owner / name).touch()
    owner.sync()
    assert sorted(os.listdir(guest.path)) == ["a", "b"]
    watcher = watch(guest.path)
    skip_earlier_changes(watcher, owner / "given")
    told = heard_of(watcher, change, *(("CREATE", name) for name in names))
    once = ["CREATE", "MODIFY", "CLOSE_WRITE", "MODIFY", "CLOSE_WRITE", "ATTRIB"]
    by_file = {own: [kind for kind, name in told if name == own] for own in made}
    assert {own: kinds for own, kinds in by_file.items() if kinds != once} == {}


def test_a_file_that_another_device_saves_by_a_rename_is_told_as_such(folders, watch):
    there, here = folders

    def save() -> None:
        (there / "draft").write_text("second")
        (there / "draft").rename(there / "file")

    watcher = watch(here)
    skip_earlier_changes(watcher, there)
    said = heard_of(watcher, save, ("MOVED_TO", "file"))
    assert next(event for event in said if event[1] == "file") == ("MOVED_TO", "file")
    assert ("DELETE", "file") not in said
    assert (here / "file").read_text() == "second"


def test_own_changes_are_told_by_the_kernel_only(folders, watch):
    there, here = folders
    (there / "other").touch()
    watcher = watch(here)
    skip_earlier_changes(watcher, there)
    said = heard_of(watcher, lambda: (here / "own").write_text("own"))
    assert said == [("CREATE", "own"), ("MODIFY", "own"), ("CLOSE_WRITE", "own")]


def test_a_folder_moved_to_another_one_stays_usable_for_a_program_in_it(folders, watch):
    there, here = folders
    for name in ("from", "to", "from/moved"):
        (there / name).mkdir()
    watcher = watch(here / "from", here / "to")
    script = "cd $1/from/moved && read line && touch made && /bin/pwd"
    with subprocess.Popen(
        ["sh", "-c", script, "sh", here], stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True
    ) as program:
        wait_until(lambda: Path(f"/proc/{program.pid}/cwd").readlink().name == "moved")
        skip_earlier_changes(watcher, there / "from")
        said = heard_of(watcher, lambda: (there / "from" / "moved").rename(there / "to" / "moved"))
        assert said == [("MOVED_FROM", "moved"), ("MOVED_TO", "moved")]
        assert program.communicate("go\n", timeout=20)[0].strip() == str(here / "to" / "moved")
    assert os.listdir(there / "to" / "moved") == ["made"]


def test_a_move_to_a_folder_that_is_watched_only_since_then_is_told_as_a_move(folders, watch):
    there, here = folders
    for name in ("from", "to", "from/moved"):
        (there / name).mkdir()
    assert os.listdir(here / "from") == ["moved"]
    source = watch(here / "from")
    skip_earlier_changes(source, there / "from")
    assert heard_of(source, (there / "from" / "new").touch) == [("CREATE", "new")]
    target = watch(here / "to")
    moved = heard_of(source, lambda: (there / "from" / "moved").rename(there / "to" / "moved"))
    target.listen(5.0, quiet_s=QUIET_S)
    assert (moved, target.said()) == ([("MOVED_FROM", "moved")], [("MOVED_TO", "moved")])


def test_many_changes_are_told_at_a_limited_rate_while_both_devices_work_on(folders, watch):
    there, here = folders
    watcher = watch(here)
    skip_earlier_changes(watcher, there)
    watcher.forget()
    names, began_s = [f"file{number}" for number in range(400)], time.monotonic()
    for name in names:
        (there / name).write_text(name)
    assert len(os.listdir(here)) == len(names) + 1
    watcher.listen(30.0, quiet_s=3.0)
    created = [name for kind, name in watcher.said() if kind == "CREATE"]
    assert len(created) == len(set(created))
    assert set(created) <= {*names}
    times = [event.at for event in watcher.heard if event.kind == "CREATE"]
    # An event has the time at which it was read, and a busy test reads many at once.
    assert all(at_s >= began_s + 0.9 for at_s in times[250:])


def test_a_file_manager_hears_of_other_devices(folders, tmp_path):
    """GNOME and others use GLib, whose monitor relies on the order of events."""
    there, here = folders
    said = tmp_path / "said"
    with said.open("w") as output:
        monitor = subprocess.Popen(
            ["gio", "monitor", "--dir", here], stdout=output, env={**os.environ, "LC_ALL": "C"}
        )
    try:
        wait_until(lambda: (here / "own").touch() or said.read_text(), what="the monitor has begun")
        (there / "new").touch()
        wait_until(lambda: "/new: created" in said.read_text())
        (there / "new").rename(there / "moved")
        wait_until(lambda: "/new: renamed to " in said.read_text())
        (there / "moved").unlink()
        wait_until(lambda: "/moved: deleted" in said.read_text())
    finally:
        monitor.terminate()
        monitor.wait()


def test_events_go_on_after_the_servers_were_away(cluster, folders, watch):
    there, here = folders
    watcher = watch(here)
    skip_earlier_changes(watcher, there)
    with cluster.silent():
        (there / "early").touch()
        began = time.monotonic()
        os.listdir(here)
        assert time.monotonic() < began + 20, "it has waited for the servers until its time limit"
    watcher.wait_for("CREATE", "early", within_s=30)
    (there / "late").touch()
    watcher.wait_for("CREATE", "late")


@pytest.mark.parametrize("end", [Mount.umount, Mount.kill])
def test_a_mount_ends_while_its_files_are_watched(pair, watch, end):
    (pair.ann / "folder").mkdir()
    watcher = watch(pair.bob / "folder")
    (pair.ann / "folder" / "file").touch()
    watcher.wait_for("CREATE", "file")
    assert callers_in(pair.bob.path)
    end(pair.bob)
    wait_until(lambda: not callers_in(pair.bob.path), 10, "the process that makes the calls ends")


def callers_in(mountpoint: Path) -> list[str]:
    """The processes that repeat changes in this mount."""
    found = []
    for process in Path("/proc").glob("[0-9]*"):
        with contextlib.suppress(OSError):
            words = (process / "cmdline").read_text().split("\0")
            if eventcalls.__name__ in words and str(mountpoint) in words:
                found.append(process.name)
    return found


def test_a_restore_tells_the_programs_on_its_own_device(cluster, watch):
    mount = cluster.mount()
    for name in ("deleted", "changed"):
        (mount / name).write_text("first")
    program("cv", "snapshot", mount.path, "before")
    (mount / "deleted").unlink()
    (mount / "changed").write_text("the second version")
    watcher = watch(mount.path)
    program("cv", "restore", mount.path, "--at", "before")
    watcher.wait_for("CREATE", "deleted", 60)
    watcher.wait_for("MOVED_TO", "changed", 60)
    assert {path.name: path.read_text() for path in mount.path.iterdir()} == {
        "deleted": "first",
        "changed": "first",
    }


@contextlib.contextmanager
def late_events(mountpoint: Path) -> Iterator[None]:
    """Programs see the changes of this block before their events, as on a busy machine."""
    (caller,) = map(int, callers_in(mountpoint))
    os.kill(caller, signal.SIGSTOP)
    try:
        yield
    finally:
        os.kill(caller, signal.SIGCONT)


@pytest.mark.parametrize("kind", ["MOVED_FROM", "DELETE"])
def test_an_event_arrives_although_a_program_has_seen_its_change_already(folders, watch, kind):
    there, here = folders
    watcher = watch(here)
    skip_earlier_changes(watcher, there)
    with late_events(here.parent):
        (there / "file").unlink() if kind == "DELETE" else (there / "file").rename(there / "moved")
        os.listdir(here)
        assert not (here / "file").exists()
        assert (here / "moved").exists() == (kind != "DELETE")
    watcher.wait_for(kind, "file", 60)
    assert not (here / "file").exists()


def test_the_event_of_a_rotated_log_leaves_each_name_with_its_own_file(folders, watch):
    there, here = folders
    watcher = watch(here)
    skip_earlier_changes(watcher, there)
    with late_events(here.parent):
        (there / "file").rename(there / "file.1")
        (there / "file").write_text("second")
        os.listdir(here)
        assert (here / "file").read_text() == "second"
    watcher.wait_for("CREATE", "file", 60)
    assert [(here / name).read_text() for name in ("file.1", "file")] == ["first", "second"]


@pytest.mark.parametrize("make", [Path.mkdir, Path.touch])
def test_a_watched_folder_hears_of_its_deletion_although_its_name_is_used_again(folders, watch, make):
    there, here = folders
    (there / "build").mkdir()
    watcher = watch(here, here / "build")
    skip_earlier_changes(watcher, there)
    watcher.forget()
    (there / "build").rmdir()
    make(there / "build")
    watcher.wait_for("CREATE", "build", 60)
    assert {("DELETE", "build"), ("DELETE_SELF", "")} <= {*watcher.said()}
    assert (here / "build").stat().st_ino == (there / "build").stat().st_ino


def test_a_folder_in_use_keeps_its_files_when_it_is_archived_and_another_takes_its_name(folders, watch):
    there, here = folders
    for name in ("current", "next"):
        (there / name).mkdir()
        (there / name / "file").write_text(name)
        assert os.listdir(here / name) == ["file"]
    watcher = watch(here)
    skip_earlier_changes(watcher, there)
    with (here / "current" / "file").open():
        (there / "archive").mkdir()
        (there / "current").rename(there / "archive" / "old")
        (there / "next").rename(there / "current")
        watcher.wait_for("MOVED_TO", "current", 60)
        assert os.listdir(here / "archive" / "old") == ["file"]
        assert (here / "current" / "file").read_text() == "next"
