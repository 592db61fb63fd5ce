"""A crash or a full quota during a write can damage a block of gocryptfs."""

import errno
import os
import threading
import time
from contextlib import suppress
from itertools import count

import pytest

from cloudverge_client.metadata.momentnames import exact_time
from tests.fixtures.cluster import program, wait_until
from tests.vaults.conftest import NAME, PASSPHRASE

MIB, BLOCK = 1 << 20, 4096
CONTENTS = os.urandom(24 * MIB)
KILLS_MAX = 20


def unreadable_blocks(path):
    def is_readable(offset):
        with suppress(OSError):
            return len(os.pread(file.fileno(), BLOCK, offset)) == BLOCK

    with path.open("rb") as file:
        os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_RANDOM)
        return sum(not is_readable(offset) for offset in range(0, len(CONTENTS), BLOCK))


def kill_during_overwrites(mount, path):
    written = []

    def overwrite():
        with suppress(OSError), path.open("r+b", buffering=0) as file:
            for number in count():
                written.append(os.pwrite(file.fileno(), os.urandom(MIB), number % 24 * MIB))

    writer = threading.Thread(target=overwrite)
    writer.start()
    wait_until(lambda: len(written) > 30 and mount.status()["pending_bytes"], 60, "a part is being uploaded")
    mount.kill()
    writer.join(60)


def test_an_earlier_state_brings_back_a_file_whose_block_a_crash_has_made_unreadable(cluster, vaults):
    mount = cluster.mount()
    vaults.create(mount)
    plain = vaults.open(mount)
    (plain / "disk.img").write_bytes(CONTENTS)
    program("cv", "snapshot", mount / NAME, "whole")
    before_s = time.time()
    for _ in range(KILLS_MAX):
        kill_during_overwrites(mount, plain / "disk.img")
        vaults.await_state(plain, "closed")
        mount = cluster.mount_again(mount)
        plain = vaults.open(mount)
        if unreadable_blocks(plain / "disk.img"):
            break
    else:
        pytest.fail(f"{KILLS_MAX} crashes have damaged no block")
    assert vaults.attempt("passwd", mount / NAME, secrets=[PASSPHRASE, "a later passphrase"]).returncode == 0
    for when in ("whole", exact_time(before_s)):
        past = vaults.open(mount, "--at", when, secret="a later passphrase", expect="read-only")
        assert (past / "disk.img").read_bytes() == CONTENTS
    (plain / "disk.img").write_bytes((past / "disk.img").read_bytes())
    assert unreadable_blocks(plain / "disk.img") == 0
    for when in ("3d", "no such snapshot"):
        assert vaults.attempt("open", mount / NAME, vaults.folder / "past", "--at", when).returncode == 1


def test_a_full_quota_refuses_whole_writes_and_the_vault_still_opens_to_delete_files(cluster, vaults):
    mount = cluster.mount()
    vaults.create(mount)
    cluster.sql("update auth.spaces set quota_bytes = $2 where name = $1", mount.user, 8 * MIB)
    mount = cluster.remount_cold(mount)
    plain, accepted = vaults.open(mount), 0
    with (plain / "log").open("wb", buffering=0) as file, pytest.raises(OSError) as refusal:
        while accepted < len(CONTENTS):
            accepted += file.write(CONTENTS[accepted : accepted + 100_001])
    assert refusal.value.errno == errno.EDQUOT
    plain = vaults.open(cluster.remount_cold(mount))
    assert (plain / "log").read_bytes() == CONTENTS[:accepted]
    (plain / "log").unlink()
    assert os.listdir(plain) == []
