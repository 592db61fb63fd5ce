"""A real cluster whose date leaps, and whose backup is restored weeks later."""

import json
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.fixtures.clock import Clock
from tests.fixtures.cluster import program, try_program, wait_until

HOUR_S, DAY_S, YEAR_S = 3600, 86_400, 365 * 86_400
WITH_THE_CLOCK = ("env",)  # commands then start as programs of their own, which load its library


@pytest.fixture
def clock(monkeypatch) -> Iterator[Clock]:
    with tempfile.TemporaryDirectory(prefix="cv-clock-", dir="/tmp") as folder:
        Path(folder).chmod(0o711)
        made = Clock(Path(folder))
        for name, value in (made.environment | {"CLOUDVERGE_WEB": "no", "XDG_CONFIG_HOME": folder}).items():
            monkeypatch.setenv(name, value)
        yield made


class Home:
    """One user, who mounts for each step."""

    def __init__(self, cluster) -> None:
        self.cluster, self.path = cluster, cluster.new_path("m")
        cluster.enter_servers = WITH_THE_CLOCK
        cluster.up()

    def cv(self, *arguments: object) -> str:
        return program("cv", *arguments, enter=WITH_THE_CLOCK, within_s=180)

    def __enter__(self) -> Path:
        options = ("--cluster", self.cluster.home, "--cache-dir", self.cluster.new_path("cache"))
        program("cvmount", *options, self.path, enter=WITH_THE_CLOCK)
        return self.path

    def __exit__(self, *_: object) -> None:
        program("cvumount", self.path, enter=WITH_THE_CLOCK)

    def trash(self) -> set[str]:
        rows = self.cluster.sql("select name from meta.past_dentries where deleted")
        return {row[0].decode() for row in rows}


@pytest.mark.timeout(900)
def test_a_wrong_date_and_a_late_restore_delete_nothing_and_retention_goes_on(clock, make_cluster):
    home = Home(make_cluster(2, 2))
    cluster, began_s = home.cluster, time.time()
    with home as path:
        for name in ("right", "ahead", "behind", "thesis"):
            (path / name).write_text("first")
    home.cv("space", "create", "team", "--cluster", cluster.home)
    home.cv("space", "delete", "team", "--yes", "--cluster", cluster.home)

    for name, leap_s in (("right", 0), ("ahead", YEAR_S), ("behind", -2 * YEAR_S)):
        clock.advance(HOUR_S)
        if leap_s < 0:
            cluster.down()
        clock.advance(leap_s, only_the_date=True)
        cluster.up()
        with home as path:
            (path / name).unlink()
            (path / "thesis").write_text(name)
    clock.advance(YEAR_S, only_the_date=True)
    clock.advance(HOUR_S)
    saved = home.cv("backup", "--dir", cluster.home).split()[-1]

    cluster.down()
    clock.advance(30 * DAY_S)
    home.cv("restore-backup", saved, "--dir", cluster.home, "--yes")
    cluster.up()
    assert "is restored" in home.cv("space", "restore", "team", "--cluster", cluster.home)
    with home as path:
        states = sorted((path / ".snapshots").iterdir())
        kept = [(state / "thesis").read_text() for state in states if (state / "thesis").exists()]
        assert list(dict.fromkeys(kept)) == ["first", "right", "ahead", "behind"]
        listed = json.loads(home.cv("trash", path, "--json"))
    hours = {each["path"]: (each["at"] - began_s) // HOUR_S for each in listed}
    assert hours == {"/right": 1, "/ahead": 2, "/behind": 3}, "their true dates"
    assert {(each["until"] - began_s) // DAY_S for each in listed} == {60}

    clock.advance(30 * DAY_S - 5 * HOUR_S // 2)
    wait_until(
        lambda: home.trash() == {"ahead", "behind"}, 120, "the file that was deleted first expires", 0.5
    )
    clock.advance(HOUR_S)
    wait_until(lambda: home.trash() == {"behind"}, 120, "the next one expires", 0.5)


def test_tls_works_again_when_a_wrong_date_of_the_start_is_corrected(clock, make_cluster):
    cluster = Home(make_cluster(1, 1, tls=True)).cluster
    cluster.down()
    clock.advance(YEAR_S, only_the_date=True)
    cluster.up()
    clock.advance(-YEAR_S, only_the_date=True)
    fsck = "cv", "fsck", "--dir", cluster.home
    wait_until(lambda: not try_program(*fsck, enter=WITH_THE_CLOCK).returncode, 120, "the servers answer", 1)


def test_a_new_history_under_a_date_far_ahead_uses_up_no_ids(clock, make_cluster):
    home = Home(make_cluster(1, 1))
    with home as path:
        (path / "before").write_text("first")
    home.cluster.down()
    clock.advance(75 * YEAR_S, only_the_date=True)
    home.cv("new-history", "--dir", home.cluster.home)
    home.cluster.up()
    home.cluster.down()
    clock.advance(-75 * YEAR_S, only_the_date=True)
    home.cluster.up()
    with home as path:
        (path / "after").write_text("second")
    with home as path:
        assert {each.name: each.read_text() for each in path.iterdir()} == {
            "before": "first",
            "after": "second",
        }
