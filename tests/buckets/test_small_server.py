"""A server with small disks and a bucket of SeaweedFS, as on a network: with TLS, and without root.

The tests share it, and the last one burns it.
"""

import contextlib
import errno
import json
import os
import random
import shlex
import shutil

import pytest

from tests.buckets.site import MIB, NAME, QUICK, WITHIN_S, Site
from tests.buckets.stores import check_store
from tests.faults.test_key_rotation import rotate, trusted
from tests.fixtures.cluster import Cluster, detach, kill_process, program, try_program, wait_until
from tests.fixtures.seaweed import seaweed
from tests.fixtures.serviceusers import Operator, assert_unprivileged, readable_by
from tests.offsite.backups import save

DISK_BYTES = 80 * MIB
FILE_BYTES = 8 * MIB


def small_disks(cluster):
    cluster.use_small_disks(DISK_BYTES, DISK_BYTES)


@pytest.fixture(scope="module")
def site():
    if os.geteuid() != 0 or not os.access("/dev/fuse", os.W_OK):
        pytest.skip("needs root and /dev/fuse")
    with seaweed() as s3, contextlib.closing(Cluster(2, 2)) as cluster:
        small_disks(cluster)
        operator = Operator(cluster)
        operator.environment |= QUICK
        operator.up("--chunkservers", 2, "--listen", "127.0.0.1", "--no-web", "--restart", "never")
        made = Site(cluster, s3)
        made.s3, made.operator, made.files = s3, operator, {}
        made.add()
        yield made


def test_the_store_does_what_gateways_rely_on(site):
    check_store(site.s3)


def test_only_the_gateway_can_read_the_key(site):
    assert_unprivileged(site.cluster.report)
    paths = [
        site.cluster.home / "secrets" / f"bucket-{NAME}.json",
        site.cluster.home / "given/gateway-1/bucket",
    ]
    assert readable_by("cloudverge-gateway", paths) == paths[1:]
    assert readable_by("cloudverge-store", paths) == readable_by("cloudverge", paths) == []


def store_next(site, mount):
    name = str(len(site.files))
    data = random.Random(name).randbytes(FILE_BYTES)
    save(mount / name, data)
    site.files[name] = data


def test_full_disks_refuse_writers_and_keep_what_backups_need_until_chunks_may_leave_and_then_take_far_more(
    site,
):
    site.mount = mount = site.cluster.mount()
    site.cluster.sql(
        "insert into meta.backups (name, automatic, keeps_until) values ('daily', true, 'infinity')"
    )
    with pytest.raises(OSError) as refusal:
        for _ in range(DISK_BYTES // FILE_BYTES + 1):
            store_next(site, mount)
    assert refusal.value.errno == errno.ENOSPC
    assert (
        f"faster than chunks may leave for the bucket {NAME}" in try_program("cv", "sync", mount.path).stderr
    )
    site.until("select exists (select from meta.objects where state = 2)")
    assert site.chunk_files()

    site.cv("bucket", "add", NAME, "--settle", "0")

    def has_all():
        with contextlib.suppress(OSError):  # a busy machine can be slower than a mount is patient
            store_next(site, mount)
        return len(site.files) * FILE_BYTES > 2 * DISK_BYTES

    wait_until(has_all, 2 * WITHIN_S, "twice the size of a disk is stored")
    assert site.cluster.sql("select 1 from meta.backups where name = 'daily' and keeps_until > meta.now()")
    mount.umount()
    site.assert_reads(mount, site.files).umount()


def test_a_second_gateway_needs_the_key_and_serves_alone_after_a_rotation_of_keys(site, tmp_path):
    cluster, node = site.cluster, site.cluster.new_path("node")
    _, *words, _ = shlex.split(site.cv("add-node", "--gateway", NAME))
    right = cluster.home / "secrets" / f"bucket-{NAME}.json"
    (wrong := tmp_path / "wrong").write_text(
        json.dumps(json.loads(right.read_text()) | {"key": "A" * 43 + "="})
    )
    try:
        assert "with this key" in try_program("cv", *words, wrong, "--dir", node).stderr
        program("cv", *words, right, "--dir", node)
        old = trusted(cluster, "gateway-1")
        rotate(cluster, site.mount.user, "--now")
        wait_until(lambda: trusted(cluster, node / "data") - old, WITHIN_S, "the gateway has the new key")
        cluster.kill("gateway-1")
        site.assert_reads(site.mount, {"0": site.files["0"]}).umount()
        assert cluster.sql("select 1 from meta.objects where state in (4, 5)") == []
        (number,) = [each["id"] for each in json.loads(site.cv("nodes", "--json")) if not each["name"]]
        assert "is removed" in site.cv("remove-node", number)
    finally:
        program("cv", "down", "--dir", node)
        cluster.up()


def test_an_offsite_backup_has_the_chunks_of_the_bucket_and_restores_to_disks_that_are_too_small(site):
    cluster = site.cluster
    source = cluster.new_path("target"), "--key-file", cluster.folder / "key"
    site.cv("offsite", "set", *source)
    site.cv("offsite", "run")
    program("cv", "export", *source, "--to", to := cluster.new_path("export"))
    assert [
        name for name, data in site.files.items() if (to / site.mount.user / name).read_bytes() != data
    ] == []

    for pid in (cluster.report["supervisor_pid"], *(each["pid"] for each in cluster.report["servers"])):
        kill_process(pid)
    cluster.down()
    for disk in cluster.home.glob("chunkserver-*"):
        detach(disk)
    shutil.rmtree(cluster.home)
    small_disks(cluster)
    site.store.delete(f"chunks/{min(site.objects()):016x}")
    before = site.versions()
    site.operator.cv("restore-backup", *source, "--yes")
    assert_unprivileged(cluster.report)
    site.assert_reads(site.mount, site.files)
    assert (site.listed()["state"], site.versions()) == ("read-only", before)
