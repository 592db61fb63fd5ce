"""``cv sync PATH`` in all small worlds: no mount answers for another.

It may succeed only if it asks each listed mount that can hold a write made through PATH, and if no unlisted mount
serves PATH. Otherwise it must succeed, and must leave alone the mounts that cannot hold such a write.
"""

import itertools
from pathlib import Path
from typing import NamedTuple

import pytest

from cloudverge_cli.commands import syncing
from cloudverge_host import mounts as kernel
from cloudverge_mount.process.runningmounts import MountRecord, encode_record
from cloudverge_protocol.errors import Refused

PLACES = ("cloud", "cloud/inner", "other")
SHARE = "cloud.shared/team"  # of the newest mount at "cloud", and in the same state
# The mounts at one place, oldest first. An ejected one still uploads; a dead one is only in the kernel's table.
HISTORIES = ((), ("running",), ("dead",), ("ejected",), ("ejected", "running"), ("ejected", "dead"))
FOLDERS = (*PLACES, SHARE, "plain")
TARGETS = (*FOLDERS, *(f"{each}/a" for each in FOLDERS))


class Mount(NamedTuple):
    place: str
    state: str
    number: int


def worlds():
    for histories in itertools.product(HISTORIES, repeat=len(PLACES)):
        found = [(place, state) for place, each in zip(PLACES, histories, strict=True) for state in each]
        found += [(SHARE, state) for state in histories[0][-1:]]
        yield [Mount(*each, number) for number, each in enumerate(found)]


def make_paths(root: Path) -> dict[str, tuple[str, ...]]:
    """Each PATH, with the places that it stands for: a symlink at its end counts for itself and for its target."""
    paths = {each: (each,) for each in TARGETS}
    for folder in FOLDERS:
        (root / folder).mkdir(parents=True)
        for number, target in enumerate(FOLDERS):
            (root / (link := f"{folder}/link{number}")).symlink_to(root / target)
            paths |= {link: (link, target), f"{link}/a": (f"{target}/a",)}
    return paths


def listed(root: Path, world: list[Mount], *, has_devices: bool) -> list[MountRecord]:
    def record_of(mount: Mount) -> MountRecord:
        record = MountRecord(str(root / mount.place), mount.number, 1, "ann", "", f"{mount.number}.sock")
        return record._replace(device=f"0:{mount.number}") if has_devices else record

    alive = [each for each in world if each.state != "dead"]
    shares = tuple(record_of(each) for each in alive if each.place == SHARE)
    return [
        record_of(each)._replace(shares=shares if each == owner_of_share(world) else ())
        for each in alive
        if each.place != SHARE
    ]


def owner_of_share(world: list[Mount]) -> Mount | None:
    return next((each for each in reversed(world) if each.place == "cloud"), None)


def expected(world: list[Mount], places: tuple[str, ...]) -> set[int] | None:
    """The numbers of the mounts to ask; None if the command must fail."""
    holders = []
    for place in places:
        above = [each for each in world if f"{place}/".startswith(f"{each.place}/")]
        holders += [each for each in above if each.state == "ejected"]
        holders += [each for each in above if each.state != "ejected"][-1:]
    if not holders or any(each.state == "dead" for each in holders):
        return None
    if owner_of_share(world) in holders:
        holders.append(world[-1])
    return {each.number for each in holders}


def asked(path: Path) -> set[int] | None:
    try:
        return {each.pid for each in syncing._mounts_behind(path)}
    except Refused:
        return None


@pytest.mark.parametrize("has_devices", [True, False], ids=["now", "released"])
def test_sync_asks_exactly_the_mounts_that_can_hold_a_write(tmp_path, monkeypatch, has_devices):
    root = tmp_path.resolve()
    paths, wrong = make_paths(root), []
    for world in worlds():
        if not has_devices and len({each.place for each in world}) < len(world):
            continue  # without its device, a record does not tell which of two mounts at one place it is
        attached = [each for each in world if each.state != "ejected"]
        table = "".join(
            f"9 8 0:{each.number} / {root / each.place} rw - fuse.cloudverge x rw\n" for each in attached
        )
        records = listed(root, world, has_devices=has_devices)
        monkeypatch.setattr(kernel, "_table", table.__str__)
        monkeypatch.setattr(syncing, "all_mounts", records.copy)
        for path, places in paths.items():
            if (got := asked(root / path)) != (wanted := expected(world, places)):
                wrong.append((world, path, got, wanted))
    assert wrong[:1] == []


def test_sync_finds_exactly_the_unsent_changes_that_ended_mounts_have_left(tmp_path, monkeypatch):
    """A mount counts with its shares. One that has sent everything must not cause the slow search."""
    root = tmp_path.resolve()
    monkeypatch.setenv("XDG_STATE_HOME", str(root / "state"))
    paths, served = make_paths(root), {}
    for number, (place, is_sent) in enumerate(itertools.product((*PLACES, SHARE), (True, False))):
        (folder := root / "state/cloudverge" / str(number)).mkdir(parents=True)
        last = MountRecord(str(root / place), 1, 0, "ann", str(folder), "")
        last = last._replace(share_of=str(root / "cloud")) if place == SHARE else last
        (folder / "mount.json").write_bytes(encode_record(last))
        if not is_sent:
            served[str(folder)] = (f"{place}/", "cloud/") if place == SHARE else (f"{place}/",)
    monkeypatch.setattr(syncing, "has_unsent", lambda folder: str(folder) in served)
    monkeypatch.setattr(syncing, "all_mounts", list)
    for path, places in paths.items():
        wanted = {each for each in served if any(f"{place}/".startswith(served[each]) for place in places)}
        assert syncing._left_at(root / path) == wanted, path
