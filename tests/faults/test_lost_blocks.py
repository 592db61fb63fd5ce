"""A block without any good copy costs only the files that need it (I35)."""

import errno

import pytest

from tests.faults.test_damage import Stored, _flip
from tests.fixtures.cluster import program, try_program, wait_until
from tests.fixtures.jobs import finish_job

pytestmark = pytest.mark.slow
WITHIN_S = 90.0


@pytest.fixture
def stored(make_cluster):
    cluster = make_cluster(3, 2)
    cluster.up()
    made = Stored(cluster)
    finish_job(cluster, "digests")
    return made


def cv(stored, *words):
    return try_program("cv", *words, "--dir", stored.cluster.home)


def copies_of(stored, spot):
    return list(stored.cluster.home.glob(f"chunkserver-*/chunks/*/{spot.paths[0].name}"))


def test_the_disk_with_the_last_copy_is_drained_and_the_alarm_ends_when_the_file_is_replaced(stored):
    cluster, spot = stored.cluster, stored.spot("large", 1 << 20)
    cluster.down()
    _flip(spot.paths[0], spot.offset)
    for path in spot.paths[1].parent.glob(f"{spot.paths[1].stem}.*"):
        path.unlink()
    cluster.up()
    drained = program("cv", "drain", spot.servers[0], "--dir", cluster.home)
    assert "blocks that no storage server can read" in drained
    assert len(copies_of(stored, spot)) == 3
    spot.paths[0].unlink()

    mount = stored.mount_cold()
    with pytest.raises(OSError) as caught:
        stored.read("large")
    assert caught.value.errno == errno.EIO
    wait_until(
        lambda: "some bytes of large:" in str(mount.status()["problems"]), WITHIN_S, "the file is named"
    )
    assert try_program("cv", "doctor", mount.path).stdout.splitlines()[:-1] == [
        "large: no server can give 65,536 of its bytes"
    ]
    assert try_program("cv", "doctor", mount / "small-1").returncode == 0

    program("cv", "snapshot", mount.path, "monday")
    (mount / "large").write_bytes(stored.files["large"])
    mount.sync()
    stored.assert_all_is_right()
    wait_until(lambda: not mount.status()["has_unreadable_files"], WITHIN_S, "the alarm ends")
    assert mount.status()["degraded"] == []
    assert "all chunks have all their copies" in cv(stored, "repairs").stdout
    checked = cv(stored, "fsck")
    assert (checked.returncode, "1 chunk has lost blocks" in checked.stdout) == (0, True), checked
    with pytest.raises(OSError, match="Input/output"):
        (mount / ".snapshots" / "monday" / "large").read_bytes()


def test_the_last_copy_outlasts_a_bad_sector_in_its_checksums(stored):
    cluster, spot = stored.cluster, stored.spot("large", 1 << 20)
    since = cluster.sql("select max(changed_at) from meta.replicas")[0][0]
    cluster.down()
    for path in spot.paths:
        _flip(path.with_suffix(".crc"), 70)
    cluster.up()
    good = "select count(*) = 2 from meta.replicas where chunk = $1 and state = 2 and changed_at > $2"
    wait_until(
        lambda: cluster.sql(good, int(spot.paths[0].stem, 16), since)[0][0], WITHIN_S, "it is repaired"
    )
    stored.mount_cold()
    stored.assert_all_is_right()
