"""``cv status`` and ``cv backups`` on a real cluster in which a lost device holds disk space."""

import re

import pytest

from tests.fixtures.cluster import program, try_program, wait_until

# What a device leaves behind that was lost a month ago, during a large upload.
LOSE = """
    with ended as (delete from meta.leases where session = $1), fenced as (
        update meta.incarnations set fenced_at = meta.now() - interval '30 days' where session = $1
    )
    insert into meta.chunks (space, state, session, incarnation, pinned_by, limit_bytes, sealed_length, wanted_replicas)
    select space, 2, session, incarnation, incarnation, 300 << 20, 300 << 20, 0 from meta.incarnations
    where session = $1 limit 1
"""


@pytest.fixture
def lost(cluster):
    mount = cluster.mount()
    mount.end()
    [(session,)] = cluster.sql("select session from meta.sessions where mountpoint = $1", str(mount.path))
    cluster.sql(LOSE, session)
    yield mount
    cluster.sql("delete from meta.chunks where session = $1", session)


def test_a_hold_is_shown_to_its_user_and_ends_only_with_the_consent_of_the_operator(cluster, lost):
    def cv(*arguments):
        return try_program("cv", *arguments, "--dir", cluster.home)

    own, other = cluster.mount(user=lost.user), cluster.mount()
    wait_until(lambda: own.status().get("notices"), what="the user is told")
    wait_until(lambda: other.status().get("notices") == [], what="another user is told nothing")

    said = program("cv", "status", other.path)  # it includes the cluster on this machine
    [name] = re.findall(rf"notice: .* of {lost.user} holds about 300 MiB .* --release (\S+)", said)
    assert re.search(rf"{name} .* of {lost.user} .* 300 MiB", cv("backups").stdout)
    refused = cv("backups", "--release", name)
    assert refused.returncode
    assert re.search(r"sets them aside.*--yes", refused.stderr, re.DOTALL)
    assert name in cv("backups").stdout

    assert cv("backups", "--release", name, "--yes").returncode == 0
    assert name not in cv("backups").stdout
    wait_until(lambda: own.status().get("notices") == [], what="the notice ends")
