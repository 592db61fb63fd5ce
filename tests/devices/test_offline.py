"""Two devices change the same files while one or both are offline: no content is lost, and each file is kept once."""

import os
import re
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from tests.fixtures.cluster import Cluster, Mount, detach, program, wait_until
from tests.fixtures.laptop import Laptop

OFFLINE_WITHIN_S = 20.0
SETTLED_WITHIN_S = 60.0
COPY = re.compile(r"(.+) \([^()]+, \d{4}-\d\d-\d\d\)(?: \d+)?(\.\w+)?")


def go_offline(cluster: Cluster, *mounts: Mount) -> None:
    """No server answers, and these mounts have noticed."""
    for name in ("metaserver-1", *cluster.chunkservers()):
        cluster.kill(name)
    for mount in mounts:
        wait_until(
            lambda of=mount: of.status().get("is_away"),
            OFFLINE_WITHIN_S,
            "the mount knows that it is offline",
        )


def come_back(cluster: Cluster, *mounts: Mount) -> None:
    """The servers are back, and these mounts have stored everything."""
    cluster.up()
    for mount in mounts:
        wait_until(lambda of=mount: of.status().get("is_away") is False, OFFLINE_WITHIN_S, "it is online")
        mount.sync()


def overwrite(path: Path, text: str) -> None:
    path.write_text(text)


def save_like_an_editor(path: Path, text: str) -> None:
    scratch = path.with_name(path.name + ".new")
    with scratch.open("w") as file:
        file.write(text)
        file.flush()
        os.fsync(file.fileno())
    scratch.rename(path)


def contents(folder: Path) -> dict[str, str]:
    return {name: (folder / name).read_text() for name in sorted(os.listdir(folder))}


def original(name: str) -> str:
    """The name of the file that a conflict copy belongs to, or the name itself."""
    found = COPY.fullmatch(name)
    return found[1] + (found[2] or "") if found else name


def copies(folder: Path) -> Iterator[str]:
    yield from (name for name in os.listdir(folder) if original(name) != name)


@pytest.mark.faults
@pytest.mark.parametrize("save", [overwrite, save_like_an_editor])
@pytest.mark.parametrize("count", [8, pytest.param(50, marks=pytest.mark.soak)])
def test_files_edited_offline_on_both_devices_are_kept_in_both_versions(
    cluster: Cluster, pair, save: Callable[[Path, str], None], count: int
):
    names = [f"note{number}.txt" for number in range(count)]
    for name in names:
        (pair.ann / name).write_text("before")
    pair.ann.sync()
    assert sorted(os.listdir(pair.bob.path)) == sorted(names)
    go_offline(cluster, *pair)
    for name in names:
        save(pair.ann / name, f"{name} by ann")
        save(pair.bob / name, f"{name} by bob, who wrote more")
    come_back(cluster, *pair)
    found = contents(pair.ann.path)
    assert len(found) == 2 * count, sorted(found)
    assert sorted(map(original, found)) == sorted(names * 2)
    versions = sorted(found.values())
    assert versions == sorted(f"{n} by {who}" for n in names for who in ("ann", "bob, who wrote more"))
    assert contents(pair.bob.path) == found
    for mount in pair:
        assert mount.status()["set_aside"] == 0
    listed = [conflict for mount in pair for conflict in mount.status()["conflicts"]]
    assert len(listed) == len(list(copies(pair.ann.path))) == count
    for mount in pair:
        program("cv", "conflicts", "--done", mount.path)
        assert mount.status()["conflicts"] == []


@pytest.mark.faults
@pytest.mark.parametrize("save", [overwrite, save_like_an_editor])
def test_a_device_that_was_switched_off_offline_keeps_both_versions_when_it_starts_again(
    cluster: Cluster, pair, save: Callable[[Path, str], None]
):
    for name in ("changed", "deleted", "log"):
        (pair.ann / name).write_text("line\n" * 20_000)
    pair.ann.sync()
    go_offline(cluster, *pair)
    save(pair.ann / "changed", "by ann")
    save(pair.ann / "deleted", "by ann")
    with (pair.ann / "log").open("a") as log:
        log.write("by ann")
    pair.ann.kill()
    detach(pair.ann.path)
    cluster.up()
    wait_until(
        lambda: not pair.bob.status()["is_away"], OFFLINE_WITHIN_S, "the other mount finds the servers"
    )
    (pair.bob / "changed").write_text("by bob")
    (pair.bob / "deleted").unlink()
    with (pair.bob / "log").open("r+") as log:
        log.write("by bob")
    pair.bob.sync()
    ann = cluster.mount_again(pair.ann)
    ann.sync()
    found = {original(name): text for name, text in contents(ann.path).items() if original(name) != name}
    assert found == {"changed": "by ann", "log": "line\n" * 20_000 + "by ann"}
    assert (ann / "changed").read_text() == "by bob"
    assert (ann / "deleted").read_text() == "by ann"
    assert contents(pair.bob.path) == contents(ann.path)


@pytest.fixture
def travelling(make_cluster: Callable[..., Cluster], laptop: Laptop) -> tuple[Mount, Mount]:
    """Two mounts of one space. The first one is on the laptop."""
    cluster = make_cluster(listen=laptop.server)
    cluster.up()
    cluster.enter = laptop.enter
    ann = cluster.mount()
    cluster.enter = ()
    return ann, cluster.mount(user=ann.user)


def reconnect(laptop: Laptop, mount: Mount) -> None:
    """The laptop has its network again, and the mount has stored everything."""
    laptop.plug()
    wait_until(
        lambda: mount.status().get("is_away") is False, OFFLINE_WITHIN_S, "the mount finds the servers"
    )
    mount.sync()


@pytest.mark.faults
def test_a_laptop_returns_while_the_other_device_has_gone_on(travelling: tuple[Mount, Mount], laptop: Laptop):
    ann, bob = travelling
    for name in ("both", "bobs", "anns", "open", "gone"):
        (ann / name).write_text("before")
    ann.sync()
    assert (bob / "both").read_text() == "before"
    laptop.unplug()
    wait_until(lambda: ann.status().get("is_away"), OFFLINE_WITHIN_S, "the mount knows that it is offline")
    with (ann / "open").open("r+") as still_open:
        still_open.write("ann")
        still_open.flush()
        for name in ("both", "anns", "new"):
            save_like_an_editor(ann / name, "by ann")
        (ann / "bobs").unlink()
        (ann / "gone").write_text("by ann")
        for name in ("both", "bobs", "open", "new"):
            (bob / name).write_text("by bob")
        (bob / "gone").unlink()
        bob.sync()
        reconnect(laptop, ann)
        still_open.write(" after")
    wanted = {
        "both": "by bob",
        "bobs": "by bob",
        "open": "by bob",
        "new": "by bob",
        "anns": "by ann",
        "gone": "by ann",
    }
    for mount in (ann, bob):
        found = contents(mount.path)
        assert {name: text for name, text in found.items() if original(name) == name} == wanted
        theirs = {original(name): text for name, text in found.items() if original(name) != name}
        assert theirs == {"both": "by ann", "new": "by ann", "open": "ann after"}


@pytest.mark.faults
def test_a_laptop_that_returns_to_an_unchanged_space_makes_no_copies(
    travelling: tuple[Mount, Mount], laptop: Laptop
):
    ann, bob = travelling
    (ann / "file").write_text("before")
    assert (bob / "file").read_text() == "before"
    laptop.unplug()
    wait_until(lambda: ann.status().get("is_away"), OFFLINE_WITHIN_S, "the mount knows that it is offline")
    (ann / "file").write_text("by ann")
    save_like_an_editor(ann / "saved", "by ann")
    (bob / "other").write_text("by bob")
    reconnect(laptop, ann)
    for mount in (ann, bob):
        assert contents(mount.path) == {"file": "by ann", "saved": "by ann", "other": "by bob"}
        assert not mount.status()["conflicts"]
