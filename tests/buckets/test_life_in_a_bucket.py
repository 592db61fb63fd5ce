"""One cluster with a bucket of Garage, from ``cv bucket add`` to ``cv bucket remove``, which is the last test."""

import contextlib
import errno
import json
import os
import threading
import time

import httpx
import pytest

from cloudverge_auth.keys import SigningKey
from cloudverge_auth.tokens import ChunkTicket, sign_chunk
from cloudverge_protocol.messages import FrameType, Read
from tests.buckets.site import MIB, NAME, QUICK, WITHIN_S, Line, Site
from tests.buckets.stores import check_store
from tests.fixtures.cluster import Cluster, assert_consistent, program, try_program, wait_until
from tests.fixtures.framecaller import calling
from tests.fixtures.garage import garage
from tests.fixtures.sharing import Sharer
from tests.history.conftest import record_always

MARKER = b"a line that no provider may read\n"
NEVER_S = 1e9


@pytest.fixture(scope="module")
def shared():
    if os.geteuid() != 0 or not os.access("/dev/fuse", os.W_OK):
        pytest.skip("needs root and /dev/fuse")
    with (
        garage() as s3,
        contextlib.closing(Line(s3.endpoint)) as line,
        contextlib.closing(Cluster(2, 2, QUICK)) as cluster,
    ):
        cluster.up()
        site = Site(cluster, s3, line.endpoint)
        site.s3, site.line = s3, line
        site.add("--after", "0", "--settle", "0")
        yield site


@pytest.fixture
def site(shared):
    shared.rules(0)
    yield shared
    shared.line.is_away = False
    shared.cluster.end_mounts()
    for log in sorted((shared.cluster.home / "logs").glob("*.log")):  # pytest shows them after a failure
        print(f"{log.name}:\n{log.read_text()[-1500:]}")


def check(site):
    assert_consistent(lambda: try_program("cv", "fsck", "--dir", site.cluster.home))


def doctor(site, mount, name=""):
    return try_program("cv", "doctor", mount / name, "--cluster", site.cluster.home, "--user", mount.user)


def test_files_leave_the_disks_encrypted_and_every_kind_of_reader_gets_them(site):
    ann, bob = Sharer(site.cluster, "ann"), Sharer(site.cluster, "bob")
    files = {f"given/{number}": MARKER * number for number in range(300)}
    files |= {"given/large": os.urandom(9 * MIB + 1), "replaced": b"new"}
    mount = ann.mount()
    (mount / "given").mkdir()
    (mount / "replaced").write_bytes(b"old " + MARKER)
    program("cv", "snapshot", mount.path, "before")
    grant = ann.give(mount, "given", bob)
    site.written(files, mount)
    site.until_moved()
    wait_until(lambda: not site.chunk_files(), WITHIN_S, "the disks are empty")
    assert not any(MARKER[:12] in bytes(site.store.get(path).bytes()) for path in site.versions())

    before = len(site.line.requests)
    cold = site.assert_reads(mount, files)
    assert len([each for each in site.line.requests[before:] if "/chunks/" in each]) < 30
    assert (cold / ".snapshots" / "before" / "replaced").read_bytes() == b"old " + MARKER
    assert os.statvfs(cold.path).f_bavail * os.statvfs(cold.path).f_frsize > 1 << 49
    said = doctor(site, cold, "given/large")
    assert (said.returncode, f"bucket {NAME}" in said.stdout) == (0, True), said
    link = ann.ask(
        "POST", "/v1/links", space=ann.space, ino=(cold / "given/large").stat().st_ino, path="large"
    )
    assert httpx.get(f"{link['url']}/file", trust_env=False, timeout=60).content == files["given/large"]

    guest = bob.mount("--grant", grant)
    assert (guest / "299").read_bytes() == files["given/299"]
    assert (guest / "large").read_bytes() == files["given/large"]
    cold.umount()
    guest.umount()
    assert f"(to {NAME})" in site.cv("nodes")
    assert site.listed()["stored_bytes"] == sum(site.objects().values())
    check(site)


def test_a_revocation_ends_the_tickets_at_the_gateway(site):
    cluster, ann, bob = site.cluster, Sharer(site.cluster, "ann"), Sharer(site.cluster, "bob")
    (mount := ann.mount()).path.joinpath("given").mkdir()
    mount.sync()
    grant = ann.give(mount, "given", bob)
    site.written({"given/file": b"shared"}, mount)
    site.until_moved()
    (chunk,), key = site.chunks_of(mount), cluster.sql("select private from meta.signing_keys")[0][0]
    ((server,),) = cluster.sql("select server from meta.servers where bucket is not null")
    ((epoch,),) = cluster.sql("select membership_epoch from meta.spaces where space = $1", ann.space)
    claims = ChunkTicket(
        "read", ann.space, chunk, servers=(server,), membership_epoch=epoch, ranges=((0, 6),)
    )

    def ticket():
        return sign_chunk(SigningKey.from_bytes(key), cluster.report["cluster"], claims, time.time())

    with calling(cluster.address("gateway-1"), ticket()) as caller:
        assert caller.call(FrameType.READ, Read(ticket(), chunk, 0, 6))[1] == b"shared"
        ann.end(f"/v1/grants/{grant}")
        wait_until(
            lambda: not caller.call(FrameType.READ, Read(ticket(), chunk, 0, 6))[1], WITHIN_S, "it refuses"
        )


def test_the_store_does_what_gateways_rely_on(site):
    check_store(site.s3)


def test_a_backup_has_the_key_before_anything_moves(site):
    key = f"secrets/bucket-{NAME}.json"
    assert (site.cluster.home / key).read_bytes() in [
        each.read_bytes() for each in site.cluster.home.glob(f"backups/*/{key}")
    ]


def test_bad_input_is_refused_with_advice_and_changes_nothing(site, tmp_path):
    (wrong := tmp_path / "wrong").write_text(f"GK{'0' * 24}:{'0' * 64}")
    location, *endpoint = site.address
    file = site.cluster.home / "secrets" / f"bucket-{NAME}.json"
    before = file.read_bytes(), site.versions()["owner"]
    for words, advice in (
        (("Cold!", *site.address), "cannot name a bucket"),
        (("new", "/mnt/disk", *site.credentials), "s3://BUCKET/FOLDER"),
        (("new", *site.address), "--credentials-file"),
        (("new", location, "--endpoint", "host", *site.credentials), "https://HOST"),
        (("new", *site.address, *site.credentials, "--after", "soon"), "30m, 12h or 7d"),
        (("new", f"{location}/other", *endpoint, "--credentials-file", wrong), "check --credentials-file"),
        (("new", "s3://missing", *endpoint, *site.credentials), "create the bucket"),
        (("new", *site.address, *site.credentials), f"already the bucket {NAME}"),
        ((NAME, f"{location}/elsewhere"), "does not have the objects"),
    ):
        assert advice in site.refusal("bucket", "add", *words)
    assert "choose one of cold" in site.refusal("bucket", "remove", "new")
    assert f"cv drain {NAME}" in site.refusal("drain", "gateway-1")
    assert f"cv bucket remove {NAME}" in site.refusal("remove-node", "gateway-1")
    assert (file.read_bytes(), site.versions()["owner"]) == before
    assert [*file.parent.glob("bucket-*")] == [file]


def test_a_move_survives_kills_at_each_step_and_a_store_that_forgets_what_it_has_confirmed(site):
    cluster, files = site.cluster, {"file": os.urandom(2 * MIB)}
    site.rules(NEVER_S)
    mount = site.written(files)
    (chunk,) = site.chunks_of(mount)
    path, on_disks = (
        f"chunks/{chunk:016x}",
        "select count(*) = 2 from meta.replicas where chunk = $1 and state = 2",
    )
    with site.line.holding(f"PUT [^ ]*{path}") as reached:
        site.rules(0, NEVER_S)
        assert reached.wait(WITHIN_S)
        cluster.kill("gateway-1")
        cluster.kill("metaserver-1")
    cluster.up()
    site.until("select state = 2 from meta.objects where chunk = $1", chunk)
    assert cluster.sql(on_disks, chunk)[0][0]

    site.store.delete(path)
    site.rules(0, 0)
    with site.line.holding(f"GET [^ ]*{path}.*range: bytes=40-") as reached:  # the check of the second upload
        cluster.sql("update meta.objects set due_at = meta.now() where chunk = $1", chunk)
        assert reached.wait(WITHIN_S)
        assert cluster.sql(on_disks, chunk)[0][0]
        cluster.kill("chunkserver-1")
        cluster.kill("gateway-1")
    cluster.up()
    site.until_moved()
    site.assert_reads(mount, files)


def test_with_the_bucket_away_reads_fail_and_writes_go_on_and_nothing_counts_as_lost(site):
    files = {"old": os.urandom(MIB)}
    mount = site.written(files)
    site.until_moved()
    cold = site.cluster.mount(user=mount.user)
    site.line.is_away = True
    descriptor = os.open(cold / "old", os.O_RDONLY | os.O_DIRECT)  # so the kernel does not ask a second time
    with open(descriptor, "rb", buffering=0) as file, pytest.raises(OSError) as failure:
        file.read(4096)
    assert failure.value.errno in (errno.EIO, errno.ETIMEDOUT)
    files["new"] = os.urandom(MIB)
    (cold / "new").write_bytes(files["new"])
    cold.sync()
    wait_until(lambda: site.listed()["state"] == "away", WITHIN_S, "the bucket counts as away")
    assert "cannot be used" in site.cv("nodes")
    said = doctor(site, cold, "old")
    assert (said.returncode, f"the bucket {NAME} does not answer" in said.stdout) == (4, True), said
    assert "--dead" in site.refusal("bucket", "remove", NAME)
    assert site.cluster.sql("select 1 from meta.objects where state <> 3") == []
    site.line.is_away = False
    cold.umount()
    site.until_moved()
    site.assert_reads(mount, files)


def test_damaged_and_missing_objects_are_named_and_count_again_when_they_are_back(site):
    mount = site.written(files := {"file": os.urandom(MIB)})
    site.until_moved()
    (chunk,) = site.chunks_of(mount)
    good = bytes(site.store.get(path := f"chunks/{chunk:016x}").bytes())
    site.store.put(path, good[:500_000] + bytes(8) + good[500_008:])
    site.cluster.sql("update meta.objects set verified_at = null where chunk = $1", chunk)
    site.cluster.sql("update meta.buckets set scrubbed_at = '2000-01-01'")
    site.until("select state = 4 from meta.objects where chunk = $1", chunk)
    cold = site.cluster.mount(user=mount.user)
    assert "file: no server can give 131,072 of its bytes" in doctor(site, cold).stdout
    site.store.delete(path)
    assert "files that cannot be read: 1" in site.refusal("fsck")
    site.store.put(path, good)
    try_program("cv", "fsck", "--dir", site.cluster.home)  # its listing finds the object
    site.until_moved()
    assert (cold / "file").read_bytes() == files["file"]


def test_an_object_is_written_anew_without_a_few_purged_bytes(site):
    cluster, files = site.cluster, {"kept": os.urandom(1000), "secret": MARKER, "other": b"a neighbour"}
    mount = cluster.mount()
    record_always(cluster, mount)
    site.written(files, mount)
    site.until_moved()
    (chunk,) = site.chunks_of(mount)
    size, cold = site.objects()[chunk], cluster.mount(user=mount.user)
    (cold / "secret").unlink()
    program("cv", "purge", cold / "secret", "--yes")
    cluster.sql("update meta.backups set keeps_until = meta.now()")
    cluster.sql("update meta.purged_bytes set checked_at = checked_at - interval '21 min'")
    site.until("select state = 3 and size_bytes < $2 from meta.objects where chunk = $1", chunk, size)
    site.until_moved()
    del files["secret"]
    site.assert_reads(cold, files)


def test_an_object_is_written_anew_without_deleted_files_while_it_is_read_and_goes_with_the_last_one(site):
    cluster, files = site.cluster, {"kept": os.urandom(MIB), "gone": os.urandom(3 * MIB)}
    mount = cluster.mount()
    program("cv", "retention", "none", "--path", mount.path, "--yes")
    site.written(files, mount)
    site.until_moved()
    (chunk,) = site.chunks_of(mount)
    site.cv("backup")
    cold = cluster.mount(user=mount.user)
    (cold / "gone").unlink()
    cold.sync()
    # Cleaning begins by itself only when 64 MiB of a space are unused.
    cluster.sql("update meta.chunks set kept_bytes = 1 << 27 where chunk = $1", chunk)
    site.until("select exists (select from meta.unused_pages where chunk = $1)", chunk)
    assert site.objects()[chunk] > 4 * MIB
    stop, seen = threading.Event(), set()

    def read():
        while not stop.wait(0.3):
            program("cv", "evict", cold / "kept")
            seen.add((cold / "kept").read_bytes())

    (reader := threading.Thread(target=read)).start()
    try:
        cluster.sql("update meta.backups set keeps_until = meta.now()")
        site.until("select state = 3 and size_bytes < $2 from meta.objects where chunk = $1", chunk, 2 * MIB)
    finally:
        stop.set()
        reader.join()
    assert seen == {files["kept"]}
    site.until_moved()
    site.assert_reads(mount, {"kept": files["kept"]})
    (cold / "kept").unlink()
    cold.sync()
    wait_until(lambda: chunk not in site.objects(), WITHIN_S, "the object is deleted", 0.2)


def test_a_backup_from_before_a_move_exports_and_restores_and_the_copy_changes_nothing_until_it_adopts(
    site, make_cluster
):
    cluster, files = site.cluster, {"sealed": os.urandom(MIB), "open": os.urandom(MIB)}
    site.rules(NEVER_S)
    mount = cluster.mount_again(site.written({"sealed": files["sealed"]}))
    (mount / "open").write_bytes(files["open"])
    mount.sync()
    site.cv("backup", "--to", place := cluster.new_path("backups"))
    (backup,) = place.iterdir()
    site.rules(0)
    mount.umount()
    later = site.written({"later": b"only the first cluster knows this"})
    site.until_moved()
    to = cluster.new_path("export")
    program("cv", "export", backup, "--chunks", cluster.home, "--space", mount.user, "--to", to)
    assert {name: (to / mount.user / name).read_bytes() for name in files} == files

    before, copy = site.versions(), make_cluster(2, 2, QUICK)
    done = try_program("cv", "restore-backup", backup, "--dir", copy.home, "--yes", within_s=WITHIN_S)
    assert (done.returncode, f"cv bucket adopt {NAME}" in done.stderr) == (0, True), done
    copy.up()
    trial = Site(copy, site.s3)
    trial.rules(0)
    cold = trial.assert_reads(mount, files)
    new = trial.written({"new": b"only the copy knows this"}, cold)
    doomed = site.chunks_of(mount)[0]
    copy.sql("update meta.chunks set state = 4 where chunk = $1", doomed)
    trial.until("select not exists (select from meta.objects where chunk = $1)", doomed)
    assert trial.listed()["state"] == "read-only"
    assert site.versions() | {"mark": ""} == before | {"mark": ""}  # the first cluster renews its mark

    copy.sql("update meta.chunks set state = 2 where chunk = $1", doomed)
    trial.cv("bucket", "adopt", NAME, "--yes")
    trial.until("select state = 3 from meta.objects where chunk = $1", trial.chunks_of(new)[-1])
    check(trial)
    assert copy.sql(
        "select chunk from meta.objects where state = 6 and due_at > meta.now() + interval '6 days'"
    )
    wait_until(lambda: site.listed()["state"] == "read-only", WITHIN_S, "the first cluster only reads")
    site.assert_reads(later, {"later": b"only the first cluster knows this"})
    site.store.delete(f"chunks/{trial.chunks_of(new)[-1]:016x}")
    site.cv("bucket", "adopt", NAME, "--yes")


def test_a_bucket_that_was_given_up_keeps_its_key_and_brings_its_files_back(site):
    mount = site.written(files := {"file": os.urandom(MIB)})
    site.until_moved()
    site.cluster.kill("gateway-1")
    site.cluster.sql("update meta.servers set bucket_trouble = 'as it would report' where bucket is not null")
    assert "their key stays" in site.cv("bucket", "remove", NAME, "--dead", "--yes")
    site.cv("bucket", "add", NAME, "--after", "0", "--settle", "0")
    site.until("select state = 3 from meta.objects where chunk = $1", *site.chunks_of(mount))
    site.assert_reads(mount, files)


def test_a_drain_brings_everything_back_and_a_removed_bucket_is_empty(site):
    mount = site.written(files := {"file": os.urandom(3 * MIB)})
    site.until_moved()
    assert f"cv drain {NAME}" in site.refusal("bucket", "remove", NAME)
    assert f"cv drain {NAME}" in site.refusal("bucket", "remove", NAME, "--dead", "--yes")
    assert "is empty" in site.cv("drain", NAME)
    site.cv("bucket", "remove", NAME)
    assert site.versions() == {}
    assert sorted(each["name"] for each in json.loads(site.cv("nodes", "--json"))) == [
        "chunkserver-1",
        "chunkserver-2",
    ]
    assert not [*site.cluster.home.glob("secrets/bucket-*")]
    site.assert_reads(mount, files)
    check(site)
