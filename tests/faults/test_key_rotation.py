"""The signing keys of auth and the metaserver rotate on a real cluster."""

import contextlib
import itertools
import json
import os
import signal
import threading
from concurrent.futures import ThreadPoolExecutor

import httpx
import pytest

from cloudverge_protocol.errors import Code
from cloudverge_protocol.messages import ErrorReply, FrameType, Load, Read
from tests.fixtures.accounts import settle
from tests.fixtures.cluster import assert_consistent, program, try_program, wait_until
from tests.fixtures.framecaller import calling
from tests.offsite.backups import Site
from tests.web.browsing import Visitor, mount_of, web_server

WITHIN_S = 90


def contents(name):
    return name.encode() * 3000


class Writers:
    """On each mount, a program stores files, and reads those of the next mount if that has the same space."""

    def __init__(self, mounts):
        self._mounts, self._end = mounts, threading.Event()
        self.stored = [[] for _ in mounts]
        self._pool = ThreadPoolExecutor(len(mounts))
        self._programs = [self._pool.submit(self._write, number) for number in range(len(mounts))]

    def _write(self, number):
        mount, following = self._mounts[number], (number + 1) % len(self._mounts)
        others = self.stored[following] if self._mounts[following].user == mount.user else []
        (mount / str(number)).mkdir()
        for name in (f"{number}/{count}" for count in itertools.count()):
            with (mount / name).open("wb", buffering=0) as file:
                file.write(contents(name))
                os.fsync(file.fileno())
            self.stored[number].append(name)
            for other in others[-1:]:
                assert (mount / other).read_bytes() == contents(other)
            if self._end.wait(0.2):
                return

    def go_on(self):
        """Wait until each has stored a file that it began after this call."""
        wanted = [len(names) + 2 for names in self.stored]

        def is_done():
            for each in self._programs:
                assert not each.done(), each.exception()
            return all(len(names) >= count for names, count in zip(self.stored, wanted, strict=True))

        wait_until(is_done, WITHIN_S, "all programs go on")

    def close(self):
        self._end.set()
        self._pool.shutdown()
        for each in self._programs:
            each.result()


def published(cluster):
    """The key ids of auth and of the metaserver."""
    urls = cluster.report["auth_url"], cluster.server("metaserver-1")["url"]
    return [set(httpx.get(f"{url}/v1/keys", timeout=30).json()["keys"]) for url in urls]


def trusted(cluster, name):
    return set(json.loads((cluster.home / name / "membership.json").read_text())["meta_keys"])


def pass_time(cluster, seconds):
    for schema in ("auth", "meta"):
        cluster.sql(
            f"update {schema}.signing_keys set signs_from = signs_from - $1::int * interval '1 s',"
            " retired_at = retired_at - $1::int * interval '1 s'",
            seconds,
        )


def rotate(cluster, user, *options):
    cluster.sql("update auth.users set admin = true where name = $1", user)
    return program("cv", "admin", "rotate-keys", "--cluster", cluster.home, "--user", user, *options)


def wait_for_the_end_of(cluster, old, servers):
    def have_ended():
        auth, meta = published(cluster)
        rings = [trusted(cluster, name) for name in servers]
        return not (auth | meta) & old and all(meta <= ring and not ring & old for ring in rings)

    wait_until(have_ended, WITHIN_S, "no server has an old key", 0.2)


@pytest.mark.timeout(600)
def test_keys_rotate_while_mounts_write_without_an_error_for_any_program(make_cluster):
    cluster = make_cluster(2, 2)
    cluster.up()
    with web_server(cluster) as url, Visitor(url) as ann, httpx.Client(timeout=60) as stranger:
        ann.sign_up().upload("linked", b"for strangers")
        link = cluster.server("metaserver-1")["url"] + "/l/"
        link += ann.link("linked", password="open sesame").partition("/l/")[2]
        mounts = [mount_of(cluster, ann.name), mount_of(cluster, ann.name), cluster.mount(user="bob")]
        with contextlib.closing(Writers(mounts)) as writers:
            writers.go_on()
            stranger.post(link, data={"password": "open sesame"})
            old = set.union(*published(cluster))
            rotate(cluster, ann.name)
            wait_until(lambda: [*map(len, published(cluster))] == [2, 2], WITHIN_S, "new keys are published")
            new = published(cluster)[1]
            for name in cluster.chunkservers():
                wait_until(lambda name=name: new <= trusted(cluster, name), WITHIN_S, f"{name} has them")
            pass_time(cluster, 181)
            writers.go_on()
            assert stranger.get(f"{link}/file").content == b"for strangers"
            pass_time(cluster, 16 * 60 - 60)
            writers.go_on()
            pass_time(cluster, 60)
            wait_for_the_end_of(cluster, old, cluster.chunkservers())
            writers.go_on()

            stranger.post(link, data={"password": "open sesame"})
            old = set.union(*published(cluster))
            rotate(cluster, ann.name, "--now")
            wait_for_the_end_of(cluster, old, cluster.chunkservers())
            writers.go_on()
        assert stranger.get(f"{link}/file").status_code == 401, "the cookie of an old key is valid"
        assert stranger.get(f"{link}/file", auth=("", "open sesame")).content == b"for strangers"
        assert ann.upload("later", b"from the page").status_code == 201
        for name in itertools.chain(*writers.stored[:-1]):
            assert ann.read(name).content == contents(name)
    assert_consistent(lambda: try_program("cv", "fsck", "--dir", cluster.home))


def test_now_ends_old_tickets_on_open_connections_too_and_a_running_backup_goes_on(make_cluster, request):
    cluster = make_cluster(1, 1)
    cluster.up()
    thief = settle(cluster, "thief")
    admin, site = cluster.mount().user, Site(cluster)
    site.set()
    backup = site.paused_run("cloudverge_offsite.clusterreader:ClusterReader.read")
    request.addfinalizer(backup.kill)
    old, ticket = set.union(*published(cluster)), thief.read_ticket(1)
    with (
        calling(cluster.address("metaserver-1"), thief.identity()) as meta,
        calling(cluster.address("chunkserver-1"), ticket) as store,
    ):

        def refusals():
            answers = (
                meta.ask(FrameType.LOAD, Load(thief.ids.space, (1,))),
                store.ask(FrameType.READ, Read(ticket, thief.ids.chunk, 0, 1)),
            )
            return [each.code for each in answers if isinstance(each, ErrorReply)]

        assert refusals() == []
        rotate(cluster, admin, "--now")
        assert thief.post("/v1/tickets", {"space": ""}).status_code == 401
        wait_for_the_end_of(cluster, old, ["chunkserver-1"])
        wait_until(lambda: refusals() == [Code.UNAUTHORIZED] * 2, 15, "both servers refuse")
    backup.send_signal(signal.SIGCONT)
    assert backup.wait(WITHIN_S) == 0
    assert [each["is_complete"] for each in site.listed()] == [True]


def test_servers_that_were_away_and_an_older_backup_still_belong_to_the_cluster(make_cluster):
    cluster = make_cluster(1, 1)
    cluster.up()
    mount = cluster.mount()
    (mount / "file").write_bytes(contents("file"))
    mount.umount()
    backup = program("cv", "backup", "--dir", cluster.home).split()[-1]
    old = set.union(*published(cluster))
    cluster.kill("metaserver-1")
    rotate(cluster, mount.user, "--now")
    cluster.up()
    cluster.kill("chunkserver-1")
    wait_for_the_end_of(cluster, old, [])
    cluster.up()
    wait_for_the_end_of(cluster, old, ["chunkserver-1"])
    program("cv", "restore-backup", backup, "--dir", cluster.home, "--yes", within_s=240)
    cluster.up()
    assert (cluster.mount(user=mount.user) / "file").read_bytes() == contents("file")
