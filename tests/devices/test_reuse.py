"""A small change of a large file sends and stores little, however it is saved."""

import os
import subprocess

import pytest

from tests.fixtures.cluster import program
from tests.history.conftest import space_of

SIZE = 20_000_000


@pytest.fixture
def source(tmp_path):
    (tmp_path / "file").write_bytes(os.urandom(SIZE))
    return tmp_path / "file"


def stored_bytes(cluster, mount):
    mount.sync()
    return cluster.sql("select sum(committed_end) from meta.chunks where space = $1", space_of(mount))[0][0]


def save_again(cluster, mount, source, command="cp"):
    """Returns the share of the changed file that is stored anew."""
    before, old = stored_bytes(cluster, mount), source.read_bytes()
    source.write_bytes(old[:5_000_000] + os.urandom(1024) + old[5_000_000:])
    subprocess.run([*command.split(), source, mount / "file"], check=True)
    share = (stored_bytes(cluster, mount) - before) / SIZE
    assert (cluster.mount(user=mount.user) / "file").read_bytes() == source.read_bytes()
    return share


@pytest.mark.parametrize("command", ["cp", "rsync -a"])
def test_only_the_changed_part_is_stored_and_the_quota_counts_the_whole_file(cluster, source, command):
    mount = cluster.mount()
    subprocess.run(["cp", source, mount.path], check=True)
    assert save_again(cluster, mount, source, command) < 0.1
    assert mount.status()["reused_bytes"] > 0.9 * SIZE
    assert "needed no upload" in program("cv", "status", mount.path)
    assert (
        cluster.sql("select used_bytes from meta.spaces where space = $1", space_of(mount))[0][0]
        == SIZE + 1024
    )


def test_a_long_file_that_is_saved_again_at_once_stores_only_its_change(cluster):
    mount, data = cluster.mount(), os.urandom(3 * SIZE)
    for at in (0, 2 * SIZE, SIZE):
        data = data[:at] + os.urandom(1000) + data[at:]
        with (mount / "file").open("wb") as file:
            file.write(data)
            os.fsync(file.fileno())
    assert stored_bytes(cluster, mount) < 1.1 * len(data)
    assert (cluster.mount(user=mount.user) / "file").read_bytes() == data


def test_noreuse_uploads_every_byte(cluster, source):
    mount = cluster.mount("-o", "noreuse")
    subprocess.run(["cp", source, mount.path], check=True)
    assert save_again(cluster, mount, source) > 1


@pytest.mark.parametrize("loss", ["none", "damaged", "deleted"])
def test_the_index_outlasts_an_unmount_and_its_loss_costs_only_an_upload(cluster, source, loss):
    mount = cluster.mount()
    subprocess.run(["cp", source, mount.path], check=True)
    mount.umount()
    (index,) = mount.cache.rglob("reuse.sqlite3")
    if loss != "none":
        index.write_bytes(os.urandom(10_000)) if loss == "damaged" else index.unlink()
    mount = cluster.mount_again(mount)
    assert save_again(cluster, mount, source) < 0.1 or loss != "none"
    assert save_again(cluster, mount, source) < 0.1
