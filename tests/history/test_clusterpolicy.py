"""``cv up --retention`` on a cluster that has earlier states."""

import os
from contextlib import closing

from cloudverge_embedded.settings import Settings
from cloudverge_host.clusterfolder import Folder
from tests.fixtures.cluster import UP_WITHIN_S, Cluster, try_program
from tests.history.conftest import record_always


def test_new_rules_of_a_cluster_keep_the_others_and_ask_before_they_delete():
    with closing(Cluster(1, 1)) as cluster:
        cluster.up()
        mount = cluster.mount()
        record_always(cluster, mount)
        (mount / "a").write_text("text")
        mount.sync()
        (mount / "a").unlink()
        mount.umount()

        def change(answer):
            keyboard, terminal = os.openpty()
            with open(keyboard, "wb", buffering=0) as keys, open(terminal, "rb") as stdin:
                keys.write(answer)
                command = ("cv", "up", "--dir", cluster.home, "--retention", "trash=0d")
                done = try_program(*command, stdin=stdin, within_s=UP_WITHIN_S)
            assert "earlier states: 0, items in the trash: 1" in done.stderr
            return done.returncode == 0, Settings.load(Folder(cluster.home)).retention

        assert change(b"n\n") == (False, "")
        cluster.down()
        assert change(b"n\n") == (False, "")
        assert change(b"y\n") == (True, "all=1d,hourly=7d,daily=31d,weekly=365d,trash=0d")
