"""A device without servers writes to a vault only if its user has agreed, and no version is lost."""

import os
from concurrent.futures import ThreadPoolExecutor

from tests.devices.test_offline import come_back, go_offline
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
    for number, copy in enumerate(sorted((plain / "edited").iterdir())):
        copy.rename(plain / str(number))
        assert (plain / str(number)).read_bytes() in (changed(b"ann"), changed(b"bob"))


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
