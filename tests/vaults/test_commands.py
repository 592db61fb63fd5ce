"""Creating, opening and closing a vault on one device."""

import errno
import json
import os
import pty
import re
import signal
import subprocess
import time

import pytest

from cloudverge_client.metadata.momentnames import exact_time
from cloudverge_host.mounts import mounted_at
from tests.fixtures.cluster import PROGRAMS, is_running, kill_process, program, try_program, wait_until
from tests.vaults.conftest import NAME, PASSPHRASE

OTHER = "another passphrase, with ü and $HOME"


@pytest.fixture
def mount(cluster, vaults):
    made = cluster.mount()
    vaults.create(made)
    return made


def test_a_new_passphrase_and_the_recovery_key_open_the_files_and_wrong_ones_do_not(mount, vaults):
    plain = vaults.open(mount)
    (plain / "notes").write_text("text")
    vaults.close(plain)
    key = vaults.key_file.read_text().strip()
    assert vaults.attempt("passwd", mount / NAME, secrets=["a wrong passphrase", OTHER]).returncode == 1
    assert vaults.attempt("passwd", mount / NAME, secrets=[PASSPHRASE, OTHER]).returncode == 0
    for options, wrong in ([], PASSPHRASE), (["--recover"], key[:-4] + "AAAA"):
        done = vaults.attempt("open", mount / NAME, plain, *options, secrets=[wrong])
        assert (done.returncode, "does not open this vault" in done.stderr) == (1, True)
    for options, right in ([], OTHER), (["--recover"], key.lower().replace("-", " ").replace("o", "0")):
        plain = vaults.open(mount, *options, secret=right)
        assert (plain / "notes").read_text() == "text"
        vaults.close(mount / NAME)


def test_a_changed_configuration_is_refused_and_the_recovery_key_replaces_it(mount, vaults):
    file = mount / NAME / "encrypted/gocryptfs.conf"
    file.write_text(
        json.dumps(json.loads(file.read_text()) | {"FeatureFlags": ["HKDF", "GCMIV128", "PlaintextNames"]})
    )
    done = vaults.attempt("open", mount / NAME, vaults.folder / "plain")
    assert (done.returncode, "has been changed" in done.stderr) == (1, True)
    key = vaults.key_file.read_text().strip()
    assert vaults.attempt("passwd", mount / NAME, "--recover", secrets=[key, OTHER]).returncode == 0
    assert os.listdir(vaults.open(mount, secret=OTHER)) == []


def test_on_a_terminal_the_vault_is_created_only_after_the_key_was_typed_again(cluster, vaults):
    mount, (ours, theirs) = cluster.mount(), pty.openpty()
    streams = dict.fromkeys(["stdin", "stdout", "stderr"], theirs)
    command = ["setsid", "--ctty", PROGRAMS / "cv", "vault", "create", mount / NAME]
    with subprocess.Popen(command, **streams) as process, open(ours, "r+b", buffering=0) as terminal:
        os.close(theirs)

        def shown_until(question):
            shown = b""
            while not shown.endswith(question):
                shown += terminal.read(4096)
            return shown

        for _ in range(2):
            shown_until(b"passphrase: ")
            terminal.write(PASSPHRASE.encode() + b"\n")
        key = re.search(rb"(\w{4}-){7}\w{4}", shown_until(b"copy: "))[0]
        terminal.write(b"yes\n")
        assert b"not the same key" in shown_until(b"copy: ")
        assert not (mount / NAME).exists()
        terminal.write(key + b"\n")
        assert process.wait(60) == 0
    vaults.open(mount, "--recover", secret=key.decode())


def test_creating_replaces_nothing_and_gives_no_key_to_the_servers(mount, vaults):
    key, new, before = vaults.key_file.read_text(), vaults.folder / "new-key", os.listdir(mount.path)
    for arguments, passphrase, said in [
        ([mount / NAME, "--key-file", new, "--yes"], PASSPHRASE, "exists already"),
        ([mount / "b.vault", "--key-file", vaults.key_file, "--yes"], PASSPHRASE, "key of another vault"),
        ([mount / "b.vault", "--key-file", mount / "key", "--yes"], PASSPHRASE, "the servers could get"),
        ([mount / "b.vault", "--key-file", new], PASSPHRASE, "Nobody can reset"),
        ([mount / "b.vault", "--yes"], PASSPHRASE, "needs a place"),
        ([mount / "b.vault", "--key-file", new, "--yes"], "short", "at least 16"),
        ([mount / "b", "--key-file", new, "--yes"], PASSPHRASE, "ends in .vault"),
        ([vaults.folder / "b.vault", "--key-file", new, "--yes"], PASSPHRASE, "not in one of your"),
    ]:
        done = vaults.attempt("create", *arguments, secrets=[passphrase])
        assert (done.returncode, said in done.stderr) == (1, True), done.stderr
    assert (vaults.key_file.read_text(), new.exists(), os.listdir(mount.path)) == (key, False, before)


def test_a_failed_creation_leaves_no_key_file_that_blocks_the_next_one(cluster, vaults):
    mount = cluster.mount()
    read_only = cluster.mount("-o", "ro", user=mount.user)
    done = vaults.attempt("create", read_only / NAME, "--key-file", vaults.key_file, "--yes")
    assert (done.returncode, "recovery key is in" in done.stderr, vaults.key_file.exists()) == (
        1,
        False,
        False,
    )
    vaults.create(mount)


def test_the_decrypted_files_are_never_shown_inside_a_mount(mount, vaults):
    (vaults.folder / "link").symlink_to(mount.path)
    (vaults.folder / "dangling").symlink_to(mount / "plain")
    for plain in (mount / "plain", vaults.folder / "link/new/plain", vaults.folder / "dangling"):
        done = vaults.attempt("open", mount / NAME, plain)
        assert (done.returncode, "the servers could get the decrypted files" in done.stderr) == (1, True)
    assert os.listdir(mount.path) == [NAME]


def test_a_link_in_place_of_the_lock_is_not_followed(mount, vaults):
    (mount / NAME / "lock").unlink()
    (mount / NAME / "lock").symlink_to(vaults.folder / "elsewhere")
    assert vaults.attempt("open", mount / NAME, vaults.folder / "plain").returncode
    assert not (vaults.folder / "elsewhere").exists()


def test_mounts_without_shared_locks_or_the_right_to_write_only_read(cluster, mount, vaults):
    local_locks = cluster.mount("-o", "fuse=pyfuse3", user=mount.user)
    done = vaults.attempt("open", local_locks / NAME, vaults.folder / "plain")
    assert (done.returncode, "pyfuse3" in done.stderr) == (1, True)
    vaults.open(local_locks, "--read-only", expect="read-only")
    plain = vaults.open(cluster.mount("-o", "ro", user=mount.user), expect="read-only")
    assert "may not change" in vaults.record(plain).reason


@pytest.mark.parametrize("command", ["cvumount", "umount.fuse.cloudverge"])
def test_an_unmount_closes_vaults_first_unless_a_program_uses_one(cluster, mount, vaults, command):
    plain = vaults.open(mount)
    assert [(each["folder"], each["state"]) for each in vaults.listed(mount)] == [(str(plain), "writable")]
    assert f"the vault {mount / NAME} is open at {plain}" in program("cv", "status", mount.path)
    with (plain / "notes").open("w") as file:
        done = try_program(command, mount.path)
        assert done.returncode
        assert f"the vault at {plain} is in use" in done.stderr
        file.write("written last")
    program(command, mount.path)
    wait_until(lambda: not is_running(mount.pid), 60, "the mount ends")
    mount = cluster.mount_again(mount, cold=True)
    assert (mounted_at(plain), vaults.listed(mount), plain.stat().st_mode & 0o222) == (None, [], 0)
    assert (vaults.open(mount) / "notes").read_text() == "written last"


def test_a_shutdown_closes_a_vault_that_is_in_use_and_uploads_its_changes(cluster, mount, vaults):
    plain = vaults.open(mount)
    file = os.open(plain / "notes", os.O_WRONLY | os.O_CREAT)
    os.write(file, b"written last")
    os.kill(mount.pid, signal.SIGTERM)
    wait_until(lambda: not is_running(mount.pid), 60, "the mount ends")
    with pytest.raises(OSError, match="not connected"):
        os.close(file)
    assert (mounted_at(plain), vaults.record(plain)) == (None, None)
    assert (vaults.open(cluster.mount_again(mount, cold=True)) / "notes").read_text() == "written last"


def test_nothing_is_written_without_the_keeper_and_the_vault_opens_again(mount, vaults):
    plain = vaults.open(mount)
    kill_process(vaults.record(plain).pid)
    assert "has ended" in vaults.await_state(plain, "closed")

    def is_refused():
        try:
            (plain / "notes").touch()
        except OSError as error:
            return error.errno == errno.ENOTCONN

    wait_until(is_refused, 30, "gocryptfs has ended")
    assert vaults.attempt("open", mount / NAME, plain).returncode == 0
    assert vaults.record(plain).state == "writable"


def test_a_time_after_the_last_change_opens_that_change(mount, vaults):
    plain = vaults.open(mount)
    (plain / "notes").write_text("the latest")
    mount.sync()
    past = vaults.open(mount, "--at", exact_time(time.time()), expect="read-only")
    assert (past / "notes").read_text() == "the latest"


def test_a_restore_of_an_open_file_closes_the_vault(mount, vaults):
    plain = vaults.open(mount)
    (plain / "notes").write_text("first")
    program("cv", "snapshot", mount / NAME, "first")
    (plain / "notes").write_text("second")
    file = os.open(plain / "notes", os.O_RDWR)
    program("cv", "restore", mount / NAME / "encrypted", "--at", "first")
    assert "a restore has changed" in vaults.await_state(plain, "closed")
    with pytest.raises(OSError, match="not connected"):
        os.close(file)
    assert (vaults.open(mount) / "notes").read_text() == "first"


def test_a_vault_that_is_moved_is_closed_and_the_status_says_why(mount, vaults):
    plain = vaults.open(mount)
    (mount / NAME).rename(mount / "moved.vault")
    vaults.await_state(plain, "closed")
    assert "it was moved" in program("cv", "status", mount.path)
    assert mounted_at(plain) is None
    vaults.close(plain)
    assert vaults.listed(mount) == []
