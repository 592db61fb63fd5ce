"""The servers of a cluster with a wrong clock, with visitors of the page, and below systemd."""

import os
import re
import shutil
from pathlib import Path

import pytest

from cloudverge_chunkserver.clock import ClusterClock
from cloudverge_cli.commands.systemdunits import Unit
from cloudverge_cli.commands.unitfolder import Units, unit_of_folder
from cloudverge_embedded.launcher import bring_down, bring_up
from cloudverge_embedded.settings import Wish
from cloudverge_host import systemd
from tests.fixtures.cluster import PROGRAMS, program, try_program, wait_until
from tests.operating.test_wrong_database import CONTENTS, cv, store
from tests.web.browsing import Visitor, mount_of

FAKETIME = next(Path("/usr/lib").glob("*/faketime/libfaketimeMT.so.1"), None)

pytestmark = pytest.mark.timeout(600)


@pytest.mark.skipif(FAKETIME is None, reason="needs libfaketime")
def test_a_storage_node_with_a_wrong_clock_stores_files_and_the_difference_is_named(make_cluster):
    cluster = make_cluster(2, 2, listen="127.0.0.1")
    cluster.up()
    node, words = cluster.folder / "node", cv(cluster, "add-node").stdout.split()[1:]
    behind = ["env", f"LD_PRELOAD={FAKETIME}", "FAKETIME=-150s"]
    try:
        joined = try_program("cv", *words, "--dir", node, enter=behind)
        assert re.search(r"clock of this machine is 1\d\d s behind", joined.stderr), joined.stderr
        wait_until(
            lambda: "the clock of storage node 3" in cv(cluster, "nodes").stdout, 60, "cv nodes tells it"
        )
        cv(cluster, "drain", "chunkserver-1")
        store(cluster, "file")
        assert any(CONTENTS in path.read_bytes() for path in node.rglob("*.data"))
    finally:
        program("cv", "down", "--dir", node)


def test_a_slow_answer_is_no_difference_of_clocks():
    clock = ClusterClock()
    for readings, ahead_s in (
        ((100, 101, 109), 0),
        ((100, 121, 101), -20),
        ((100, 121, 109), -20),
        ((7, 7, 7), 0),
    ):
        clock.compare(*readings)
        assert clock.ahead_s == ahead_s


def test_a_visitor_of_the_page_does_not_keep_the_cluster_from_stopping(make_cluster):
    cluster = make_cluster(1, 1, environment={"CLOUDVERGE_WEB": "1"})
    with Visitor(cluster.up()["web_url"]) as ann:
        assert ann.sign_up().upload("file", CONTENTS).is_success
    assert "stopped the cluster" in cv(cluster, "down").stdout
    shutil.rmtree(cluster.home / "web")
    cluster.up()
    assert (mount_of(cluster, ann.name) / "file").read_bytes() == CONTENTS
    assert "is in use" in cv(cluster, "down").stderr


@pytest.fixture
def units(tmp_path, monkeypatch):
    """The units of a systemd that seems to run."""
    made = Units(tmp_path / "systemd" / "user", of_system=True)
    (tmp_path / "cgroup").write_text("0::/user.slice/session-1.scope\n")
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path))
    for name, path in (
        ("RUNS", tmp_path),
        ("SYSTEM_UNITS", made.folder),
        ("OWN_GROUPS", tmp_path / "cgroup"),
    ):
        monkeypatch.setattr(systemd, name, path)
    return made


def test_the_unit_of_a_cluster_is_found_from_outside_the_unit_only(units, tmp_path):
    root = tmp_path / 'a "b" 5% $c \\n \n я'
    root.mkdir()
    (root / "settings.json").touch()
    unit = unit_of_folder(root)
    units.add(unit)
    assert systemd.service_of("cluster", root).name == unit.name
    assert systemd.service_of("cluster", tmp_path) is None
    systemd.OWN_GROUPS.write_text(f"0::/system.slice/{unit.name}\n")
    assert systemd.service_of("cluster", root) is None


def test_the_unit_of_a_mount_is_found_if_it_names_a_symlink(units, tmp_path):
    (link := tmp_path / "link").symlink_to("cloud")
    units.add(unit := Unit("mount", link, ("cvmount", str(link))))
    assert systemd.service_of("mount", tmp_path / "cloud").name == unit.name


def test_a_cluster_with_a_unit_is_stopped_and_started_by_systemd(units, make_cluster, tmp_path, monkeypatch):
    cluster = make_cluster(1, 1)
    cluster.up()
    unit = unit_of_folder(cluster.home)
    units.add(unit)
    (tmp_path / "systemctl").write_text(f"""#!/bin/sh
        [ "$1" = --user ] && shift
        [ "$1" != is-active ] || exit 3
        printf '%s\\n' "$*" >> {tmp_path}/calls
        [ "$1" = stop ] || IN_UNIT=yes {PROGRAMS}/cv up --dir {cluster.home}
    """)
    (tmp_path / "systemctl").chmod(0o755)
    monkeypatch.setenv("PATH", f"{tmp_path}:{os.environ['PATH']}")
    assert bring_down(cluster.home)
    report = bring_up(cluster.home, Wish())
    assert (tmp_path / "calls").read_text().splitlines() == [f"stop {unit.name}", f"start {unit.name}"]
    assert b"IN_UNIT=yes" in Path(f"/proc/{report['supervisor_pid']}/environ").read_bytes()
