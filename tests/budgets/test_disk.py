"""The disk cache is no third copy on the disk of the servers."""

import json
import os
from contextlib import suppress

import pytest

from cloudverge_client.account.clusteraddress import stores_on_disk_of
from tests.fixtures.cluster import detach, program, wait_until

MIB = 1 << 20


def size_of(folder):
    size = 0
    for path in folder.rglob("*"):
        with suppress(FileNotFoundError):
            size += path.stat().st_size
    return size


def test_the_cache_on_the_disk_of_the_servers_shrinks_unless_it_has_a_limit(cluster):
    first = cluster.mount()
    first.umount()
    home, path, data = cluster.new_path("home"), cluster.new_path("m"), os.urandom(48 * MIB)
    env = os.environ | {"XDG_CACHE_HOME": f"{home}/cache", "XDG_STATE_HOME": f"{home}/state"}
    program("cvmount", "--cluster", cluster.home, "--user", first.user, "-o", "cache=1G", path, env=env)
    try:
        (path / "film").write_bytes(data)
        program("cv", "sync", path, env=env)
        wait_until(lambda: size_of(home / "cache") >= len(data), 30, "the file is cached")
        program("cv", "limit", "--path", path, "cache=default", env=env)
        wait_until(lambda: size_of(home / "cache") < 33 * MIB, 30, "the cache has shrunk")
        with (path / "film").open("rb") as file:
            os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
            assert file.read() == data
        program("cvumount", path, env=env)
    finally:
        detach(path)


def test_the_default_mount_beside_its_cluster_reads_the_files_of_sealed_chunks(cluster):
    first, data = cluster.mount(), os.urandom(48 * MIB)
    (first.path / "film").write_bytes(data)
    first.umount()
    home, path = cluster.new_path("home"), cluster.new_path("m")
    env = os.environ | {"XDG_CACHE_HOME": f"{home}/cache", "XDG_STATE_HOME": f"{home}/state"}
    program("cvmount", "--cluster", cluster.home, "--user", first.user, path, env=env)

    def is_read_directly():
        """Only bytes that come from a chunkserver are cached."""
        program("cv", "evict", path / "film", env=env)
        assert (path / "film").read_bytes() == data
        return size_of(home / "cache") < 2 * MIB

    try:
        wait_until(is_read_directly, 60, "the chunks are sealed, and read from their files")
        (path / "copy").write_bytes(data[::-1])
        program("cvumount", path, env=env)
    finally:
        detach(path)
    assert (cluster.mount_again(first, cold=True).path / "copy").read_bytes() == data[::-1]


@pytest.mark.parametrize(
    ("servers", "is_same"),
    [
        ({"chunkserver-1": ".", "postgres": "/proc"}, True),
        ({"chunkserver-1": ".", "chunkserver-2": "/proc"}, False),
        ({"chunkserver-1": ".", "gateway-1": "."}, False),
        ({"chunkserver-1": "missing"}, False),
        ({"postgres": "."}, False),
    ],
)
def test_only_a_cluster_that_stores_all_on_the_disk_of_the_cache_counts(tmp_path, servers, is_same):
    listed = [{"name": name, "data_dir": str(tmp_path / folder)} for name, folder in servers.items()]
    (tmp_path / "cluster.json").write_text(json.dumps({"servers": listed}))
    assert stores_on_disk_of(tmp_path, tmp_path / "new/blocks") == is_same
