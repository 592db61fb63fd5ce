"""Mount tables tell what is mounted inside a filesystem."""

from cloudverge_host.mounts import mounts_inside, own_table, tables_of_all_processes

TABLE = r"""1 0 8:1 / / rw - ext4 /dev/sda1 rw
30 1 0:50 / /home/ann/cloud rw - fuse.cloudverge cloudverge:ann rw
31 30 0:51 / /home/ann/cloud/my\040project/private rw - tmpfs none rw
32 31 0:52 / /home/ann/cloud/my\040project/private/deeper rw - tmpfs none rw
33 1 0:53 / /home/ann/cloud.shared/team rw - fuse.cloudverge cloudverge:team rw
34 30 0:54 / /home/ann/cloud rw - tmpfs none rw
40 1 0:50 /volumes/web /data rw - fuse.cloudverge cloudverge:ann rw
41 40 0:5 /null /data/.env rw - devtmpfs udev rw
"""


def test_inner_mounts_have_their_paths_in_the_outer_filesystem_also_below_a_bind_mount():
    assert mounts_inside(TABLE, "0:50") == {"my project/private", "volumes/web/.env"}
    assert mounts_inside(TABLE, "0:53") == mounts_inside(TABLE, "0:99") == set()


def test_a_table_that_many_processes_share_is_read_once():
    first_lines = [table.partition("\n")[0] for table in tables_of_all_processes()]
    assert first_lines.count(own_table().partition("\n")[0]) == 1
