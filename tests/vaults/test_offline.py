"""A device without servers writes to a vault only if its user has agreed, and no version is lost."""

import os
import re
import shutil
import signal
from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.devices.test_offline import come_back, go_offline
from tests.fixtures.cluster import wait_until
from tests.vaults.conftest import NAME, PASSPHRASE

# Encrypted names of more than 175 bytes are hashed: 127 letters are just below that limit.
NAMES = ("short.txt", "m" * 127, "l" * 128, "x" * 255)
BASE = os.urandom(20_000)


def changed(who):
    return BASE[:5_000] + who + BASE[5_000 + len(who) :] + who


def contents(folder):
    return sorted(file.read_bytes() for file in folder.iterdir())


def test_both_versions_stay_readable_after_two_offline_devices_have_written(cluster, pair, vaults):
    vaults.create(pair.ann)
    plain = vaults.open(pair.ann)
    (plain / "edited").mkdir()
    for name in NAMES:
        (plain / "edited" / name).write_bytes(BASE)
    vaults.close(plain)
    pair.ann.sync()
    for mount in pair:
        plain = vaults.open(mount)
        assert contents(plain / "edited") == [BASE] * len(NAMES)
        vaults.close(plain)
        mount.sync()
    for mount in pair:
        assert all(path.is_dir() or path.read_bytes() is not None for path in (mount / NAME).rglob("*"))
    go_offline(cluster, *pair)
    assert "offline" in vaults.record(vaults.open(pair.ann, expect="read-only")).reason
    assert vaults.attempt("passwd", pair.ann / NAME, secrets=[PASSPHRASE] * 2).returncode == 7
    opened = [vaults.open(mount, "--offline") for mount in pair]
    vaults.open(pair.ann, "--offline", expect="read-only")
    for plain, who in zip(opened, (b"ann", b"bob"), strict=True):
        (plain / "new").mkdir()
        for name in NAMES:
            (plain / "new" / name).write_bytes(who)
            with (plain / "edited" / name).open("r+b") as file:
                file.seek(5_000)
                file.write(who)
                file.seek(0, os.SEEK_END)
                file.write(who)
    come_back(cluster, *pair)
    for plain in opened:
        assert "has opened it for writing" in vaults.await_state(plain, "closed")
    plain = vaults.open(cluster.mount(user=pair.ann.user))
    assert contents(plain / "new") == sorted([b"ann", b"bob"] * len(NAMES))
    assert contents(plain / "edited") == sorted([changed(b"ann"), changed(b"bob")] * len(NAMES))
    labelled = [name for name in os.listdir(plain / "edited") if re.search(r", [\d-]{10}\)", name)]
    assert sorted(name.partition(" (")[0][:5] for name in labelled) == sorted(name[:5] for name in NAMES)
    for folder in ("new", "edited"):
        shutil.rmtree(plain / folder)  # so no hidden file is left


def test_late_changes_of_an_earlier_writer_damage_no_open_file_and_none_stays_hidden(cluster, vaults):
    ann, long = cluster.mount(), NAMES[-1]
    vaults.create(ann)
    first = vaults.open(ann, "--offline")
    for name in ("open", long):
        (first / name).write_bytes(BASE)
    ann.sync()
    go_offline(cluster, ann)
    for name in ("open", long):
        (first / name).write_bytes(changed(name.encode()))
    vaults.close(first)
    os.kill(ann.pid, signal.SIGSTOP)
    try:
        cluster.up()
        wait_until(lambda: not cluster.sql("select 1 from meta.leases where expires_at > meta.now()"), 60)
        bob = cluster.mount(user=ann.user)
        second = vaults.open(bob)
        file = os.open(second / "open", os.O_RDWR)
        assert os.read(file, 100) == BASE[:100]
        (second / long).unlink()
        bob.sync()
    finally:
        os.kill(ann.pid, signal.SIGCONT)
    come_back(cluster, ann)
    assert "has changed one of its open files" in vaults.await_state(second, "closed")
    with pytest.raises(OSError):
        os.close(file)
    assert contents(vaults.open(bob)) == sorted([changed(b"open"), changed(long.encode())])


def test_programs_wait_during_a_short_absence_of_the_servers_and_then_go_on(cluster, vaults):
    mount = cluster.mount()
    vaults.create(mount)
    plain = vaults.open(mount)
    go_offline(cluster, mount)
    vaults.await_state(plain, "waiting")
    with ThreadPoolExecutor(1) as programs:
        writing = programs.submit((plain / "notes").write_text, "text")
        assert vaults.listed(mount)[0]["state"] == "waiting"
        assert not writing.done()
        come_back(cluster, mount)
        writing.result(60)
    vaults.await_state(plain, "writable")
    assert (plain / "notes").read_text() == "text"


def test_a_vault_that_waits_can_be_closed_by_force(cluster, vaults):
    mount = cluster.mount()
    vaults.create(mount)
    plain = vaults.open(mount)
    go_offline(cluster, mount)
    vaults.await_state(plain, "waiting")
    vaults.close(plain, "--force")
    assert (os.listdir(plain), vaults.listed(mount)) == ([], [])
