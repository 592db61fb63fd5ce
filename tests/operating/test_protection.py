"""The status, the administrators' page and the metrics of a real cluster tell the truth about its backups."""

import json
import re
import time

import httpx
import pytest

from cloudverge_cli.commands.verdict import problems_of
from tests.fixtures.cluster import program, wait_until
from tests.operating.test_monitoring import metrics
from tests.web.browsing import Visitor, web_server

TARGET, TROUBLE = "/mnt/secret-place", "/mnt/secret-place/<b>packs</b> is full"
METRIC = re.compile(r"^cloudverge_complete_backup_timestamp_seconds (\S+)$", re.MULTILINE)


@pytest.fixture
def set_up_backup(cluster):
    """Writes the row of ``cv offsite``, with a complete backup of three days ago."""
    yield lambda: cluster.sql(
        """insert into meta.offsite (target, history, complete_at, trouble, is_same_disk)
            select $1, history, now() - interval '73 h', $2, true from public.cluster""",
        TARGET,
        TROUBLE,
    )
    cluster.sql("delete from meta.offsite")


def backup_time_s(cluster) -> float:
    return float(METRIC.search(metrics(cluster)["metaserver-1"])[1])


def known_status(mount, option):
    """The output of ``cv status``. A mount waits only 2 s for the metaserver, and then tells nothing of backups."""
    said = []

    def is_known():
        said.append(program("cv", "status", option, mount.path))
        return "it is not known yet" not in said[-1]

    wait_until(is_known, what="the metaserver answers in time")
    return said[-1]


def test_everybody_sees_the_age_of_the_backup_but_not_its_target_or_trouble(cluster, set_up_backup):
    mount = cluster.mount()
    wait_until(lambda: mount.status().get("is_on_one_disk"), 15, "all chunkservers have named their disk")
    words = known_status(mount, "-v")
    assert "there is no complete backup: cv offsite set DIR" in words
    assert "all copies of your files are on one disk" in words
    wait_until(lambda: problems_of(mount.status()) == [], what="the mount has no problem")
    assert backup_time_s(cluster) == 0

    set_up_backup()
    wait_until(lambda: mount.status().get("backup", {}).get("is_set_up"), 15, "the mount asks again")
    words, told = known_status(mount, "-v"), known_status(mount, "--json")
    problem = "last backup failed, and the last complete backup is 3 days old"
    assert problem in words
    assert "all copies of your files, and the backup, are on one disk" in words
    (entry,) = (each for each in json.loads(told)["mounts"] if each["mountpoint"] == str(mount.path))
    assert entry["backup"]["age_s"] == pytest.approx(73 * 3600, abs=120)
    assert time.time() - backup_time_s(cluster) == pytest.approx(73 * 3600, abs=120)

    with web_server(cluster) as url, Visitor(url) as ann:
        ann.sign_up()
        cluster.sql("update auth.users set admin = true where name = $1", ann.name)
        wait_until(lambda: ann.get("/admin").status_code == 200, 15, "auth is asked again", every_s=0.5)
        page = ann.get("/admin").text
    assert f'role="alert">The {problem}' in page
    assert "cv add-disk DIR" in page

    headers = {"authorization": f"Bearer {(cluster.home / 'secrets' / 'join-token').read_text()}"}
    answers = [
        httpx.get(cluster.report["metaserver_url"] + path, headers=headers, timeout=60)
        .raise_for_status()
        .text
        for path in ("/v1/servers", "/v1/status")
    ]
    assert not [text for text in (words, told, page, *answers) if "secret-place" in text]
