"""A purged password between two small files leaves the disks and later backups, and its neighbours stay whole."""

from tests.fixtures.cluster import assert_consistent, program, try_program, wait_until
from tests.history.conftest import record_always
from tests.life.tree import expect_equal
from tests.offsite.backups import Site, burn, save, tree_of

SECRET = b"a password that was saved by mistake"


def in_newest_backup(site):
    encrypted = site.encrypted
    return b"".join(encrypted.get(each.name) for each in encrypted.index(encrypted.heads()[0][-1]))


def is_on_disks(cluster):
    for path in cluster.home.glob("chunkserver-*/chunks/*/*"):
        try:
            if SECRET in path.read_bytes():
                return True
        except FileNotFoundError:  # the chunk was just sealed or cleaned
            return True
    return False


def test_purged_bytes_leave_the_disks_and_later_backups_however_few_they_are(make_cluster):
    cluster = make_cluster(2, 2)
    cluster.up()
    mount, site = cluster.mount(), Site(cluster)
    record_always(cluster, mount)
    for name, data in (("before", b"b" * 100), ("secret", SECRET), ("after", b"a" * 100)):
        save(mount / name, data)
    site.set()
    site.run()
    assert SECRET in in_newest_backup(site)
    (mount / "secret").unlink()
    program("cv", "purge", mount / "secret", "--yes")
    site.run()
    assert SECRET not in in_newest_backup(site)
    assert is_on_disks(cluster)

    cluster.sql("update meta.backups set keeps_until = meta.now()")
    cluster.sql("update meta.purged_bytes set checked_at = checked_at - interval '21 min'")
    wait_until(
        lambda: not cluster.sql("select 1 from meta.chunks where state = 1"), 90, "the chunk is sealed"
    )
    save(mount / "later", b"the mount goes on with another chunk, and unpins this one")
    wait_until(lambda: not is_on_disks(cluster), 180, "the bytes have left the disks", 0.5)
    mount = cluster.remount_cold(mount)
    (mount / "later").unlink()
    program("cv", "pin", mount / "before")
    assert (mount / "after").read_bytes() == b"a" * 100
    mount.umount()
    mount = cluster.mount_again(mount)
    with cluster.silent():
        assert [(mount / name).read_bytes() for name in ("before", "after")] == [b"b" * 100, b"a" * 100]
    assert_consistent(lambda: try_program("cv", "fsck", "--read-data", "--dir", cluster.home))

    tree = tree_of(mount.path)
    mount.umount()
    site.run()
    burn(cluster)
    assert site.restore().returncode == 0
    expect_equal(tree_of(cluster.mount(user=mount.user).path), tree, "the restored files")
    assert not is_on_disks(cluster)
