"""A cluster and a mount of the previous release go on with this one, and keep everything.

``data/previous-release.tar.xz`` has the cluster's folder, its database, and the cache folder of a mount that was killed
while the servers were away. It was made by the commit 7210e62.
"""

import os
import random
import subprocess
from pathlib import Path

from tests.fixtures.cluster import assert_consistent, program, try_program

SAVED = Path(__file__).parent / "data" / "previous-release.tar.xz"


def test_a_cluster_of_the_previous_release_keeps_all_data(make_cluster, monkeypatch):
    monkeypatch.delenv("CLOUDVERGE_WEB")  # it gets a web server
    cluster = make_cluster(2, 2)
    subprocess.run(["tar", "-xJf", SAVED, "-C", cluster.folder], check=True)
    (cluster.folder / "cluster").rename(cluster.home)
    program("cv", "restore-backup", cluster.folder / "backup", "--dir", cluster.home, "--yes", within_s=120)
    cluster.up()
    mount = cluster.mount(user="ann", cache=cluster.folder / "cache")
    mount.sync()
    cold = cluster.remount_cold(mount)
    assert (cold / "folder" / "text").read_text() == "hello\nmore\n"
    assert (cold / "unsent").read_bytes() == b"written offline" * 100
    assert (cold / "random").read_bytes() == random.Random(1).randbytes(200_000)
    assert (cold / "second name").stat().st_nlink == 2
    assert (cold / "folder" / "text").stat().st_mode & 0o777 == 0o640
    assert os.getxattr(cold / "folder", "user.note") == b"kept"
    assert os.readlink(cold / "link") == "folder/text"
    with (cold / "pieces").open("rb") as file:
        for number in range(1500):
            file.seek(number * 20_000)
            assert file.read(4) == b"%04d" % number
    assert_consistent(lambda: try_program("cv", "fsck", "--dir", cluster.home))
