"""The names of shares, their memory, and what is asked of them before an unlink."""

import os
from contextlib import nullcontext
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import AsyncMock, Mock

import pytest

from cloudverge_client.account.identity import Identity
from cloudverge_client.filedata.limits import Budgets
from cloudverge_mount.kernel.mountoptions import parse_options
from cloudverge_mount.process.config import MountConfig
from cloudverge_mount.process.shares import grantnames, sharelist, siblingfolder
from cloudverge_mount.process.shares.moves import Moves
from cloudverge_mount.process.shares.sharelist import Named, Place, grant_called, proposals, settled
from cloudverge_mount.process.shares.sharememory import ALL_BYTES, divided_memory
from cloudverge_protocol.errors import Code, NoRoom, Refused, Unavailable

TEAM, PHOTOS, OTHER = Place(7, 0), Place(0, 3), Place(0, 4)


def test_a_space_has_its_name_as_a_share_and_the_own_space_is_no_share():
    places = {"bob": (1, 0), "team": (7, 0), "team (ann)": (7, 0), "photos (ann)": (0, 3)}
    assert proposals(places, own_space=1) == {TEAM: "team (ann)", PHOTOS: "photos (ann)"}


def test_a_share_keeps_its_name_and_no_other_one_gets_it():
    names = settled([], {PHOTOS: "photos"})
    assert settled(names, {PHOTOS: "renamed"}) == names
    names = settled(names, {OTHER: "photos"})
    assert names == [Named(PHOTOS, "photos", has_ended=True), Named(OTHER, "photos 2")]
    assert settled(names, {PHOTOS: "x", OTHER: "y"}) == [Named(PHOTOS, "photos"), Named(OTHER, "photos 2")]


@pytest.mark.parametrize("name", ["", ".", "..", "../up", "a\0b", "é" * 200, "x" * 255, "line\nbreak"])
def test_every_proposal_becomes_a_file_name_that_can_be_stored(tmp_path, name):
    names = settled([], {PHOTOS: name, OTHER: name})
    sharelist.store(tmp_path, names)
    assert sharelist.load(tmp_path) == names
    for each in names:
        (tmp_path / each.name).mkdir()
        assert each.name in os.listdir(tmp_path)


def test_a_flood_of_offers_pushes_no_listed_share_out():
    flood = {Place(0, number): f"offer {number}" for number in range(10, 2000)}
    names = settled(settled([], {TEAM: "team"}), flood | {TEAM: "team"})
    assert names[0] == Named(TEAM, "team")
    assert len(names) == sharelist.LIVE_MAX


def test_a_grant_is_found_by_its_name_with_or_without_the_giver():
    names = [Named(TEAM, "team (ann)"), Named(PHOTOS, "photos (ann)"), Named(OTHER, "photos (cat)")]
    assert grant_called("photos", names[:2]) == grant_called("photos (ann)", names) == 3
    for wanted, said in (("photos", "several"), ("team", "--space"), ("videos", "you have 'photos")):
        with pytest.raises(Refused, match=said):
            grant_called(wanted, names)


@pytest.mark.parametrize(
    "choice",
    [
        *({"space": "7"}, {"grant": 3}, {"machine_token": "secret"}, {"cache_folder": Path("/cache")}),
        *({"options": parse_options([word])} for word in ("noshared", "allow_other", "allow_root")),
    ],
)
def test_some_choices_mount_one_space(choice):
    assert MountConfig(Path("/m"), Path("/c")).shows_shares
    assert not MountConfig(Path("/m"), Path("/c"), **choice).shows_shares


def test_shares_in_use_divide_the_memory():
    assert divided_memory([False]) == [(Budgets().dirty_bytes, Budgets().cache_bytes)]
    first, second, third, quiet, *_ = divided_memory([True, True, True, *[False] * 13])
    assert first == second == third == (ALL_BYTES // 3, ALL_BYTES // 3)
    assert quiet < first


def test_clearing_the_sibling_folder_removes_only_empty_mountpoints(tmp_path):
    for name in ("left", "mine", "full/file"):
        (tmp_path / "m.shared" / name).mkdir(parents=True)
    for name in ("left", "full"):
        (tmp_path / "m.shared" / name).chmod(0o555)
    siblingfolder.clear(tmp_path / "m.shared")
    assert sorted(os.listdir(tmp_path / "m.shared")) == ["full", "mine"]


class Space:
    """The parts of an ``OpenSpace`` that ``Moves`` uses. Its steps are added to ``steps``."""

    def __init__(self, steps, unsent=0):
        self.steps, self.errors = steps, {}
        self.journal = SimpleNamespace(size_bytes=0)
        self.eviction = SimpleNamespace(reason="")
        self.content = SimpleNamespace(pending_files=unsent, notes=[])
        ledger = SimpleNamespace(outbox=type("Outbox", (list,), {"pushed": 0})(), journal=self.journal)
        ledger.holding, disk = (), SimpleNamespace(sync=self._step("disk"))
        files = Mock(unlink=self._step("unlink"))
        self.vfs = SimpleNamespace(ledger=ledger, disk=disk, for_kernel=lambda: files)
        self.sync = self._step("servers")

    def _step(self, name):
        async def step(*_):
            if name in self.errors:
                raise self.errors[name]
            self.steps.append(name)

        return step


@pytest.mark.trio
async def test_an_unlink_first_makes_new_changes_of_other_spaces_durable():
    steps, moves = [], Moves()
    source, target = moves.join(Space(steps, unsent=1)), Space(steps, unsent=1)
    moves.join(Space(steps))
    moves.join(target)
    await source.unlink(1, b"a")
    await source.unlink(1, b"b")
    assert steps == ["disk", "unlink", "unlink"]

    target.journal.size_bytes += 1
    target.errors["disk"] = NoRoom(Code.NO_SPACE, "full")
    await source.unlink(1, b"c")
    assert steps[3:] == ["servers", "unlink"]
    target.errors["servers"] = Unavailable(Code.UNREACHABLE, "offline")
    with pytest.raises(Unavailable):
        await source.unlink(1, b"d")
    assert len(steps) == 5


@pytest.mark.trio
async def test_a_grant_for_which_the_folder_of_shares_has_no_room_is_mounted_by_its_name(monkeypatch):
    places = {f"offer {number}": (0, number) for number in range(1, sharelist.LIVE_MAX + 2)}
    identity = Mock(Identity, places=AsyncMock(return_value=places))
    endpoints = Mock(auth_url="http://127.0.0.1:1", tls=lambda: None)
    monkeypatch.setattr(grantnames, "_stored", lambda config: [])
    monkeypatch.setattr(grantnames, "locate", lambda config: endpoints)
    monkeypatch.setattr(grantnames, "AuthClient", lambda *_: nullcontext())
    monkeypatch.setattr(grantnames, "make_identity", lambda *_: identity)
    config = MountConfig(Path("/cloud"), Path("/cluster"), grant_name=f"offer {len(places)}")
    assert (await grantnames.with_grant_number(config)).grant == len(places)
