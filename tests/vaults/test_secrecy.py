"""Nothing outside the open vault has its names, contents or secrets, and gocryptfs alone opens an export."""

import os
import subprocess
from contextlib import suppress
from pathlib import Path

import pytest

from cloudverge_mount.kernel.mounttable import unmount
from tests.fixtures.cluster import program
from tests.offsite.backups import Site
from tests.vaults.conftest import NAME, PASSPHRASE

SECRET_NAME, SECRET_TEXT = "marker-name-7d1f", b"marker text 93ab\n"
OPEN_NAME, OPEN_TEXT = "control-name-5c2e", b"control text 41fe\n"


def files_with(needle, *folders):
    found = []
    for path in (path for folder in folders for path in folder.rglob("*")):
        with suppress(FileNotFoundError):
            if needle in os.fsencode(path.name) or (path.is_file() and needle in path.read_bytes()):
                found.append(path)
    return found


def commands_and_environments():
    text = b""
    for path in (*Path("/proc").glob("[0-9]*/cmdline"), *Path("/proc").glob("[0-9]*/environ")):
        with suppress(OSError):
            text += path.read_bytes()
    return text


def offsite_backup_and_its_export(cluster):
    """The export is what the operator reads, who has the key of the off-site backup."""
    site = Site(cluster)
    site.set()
    site.run()
    export, done = site.try_export()
    assert done.returncode == 0, done.stderr
    assert files_with(OPEN_TEXT, export), "the export has what is outside the vault"
    return site.target, export


def test_markers_are_nowhere_on_the_servers_or_in_caches_and_stock_gocryptfs_opens_an_export(
    make_cluster, vaults
):
    cluster = make_cluster(1, 1)
    cluster.up()
    mount, key_file, out = cluster.mount(), vaults.key_file, vaults.folder / "out"
    vaults.create(mount)
    plain = vaults.open(mount)
    for folder, name, text in ((plain, SECRET_NAME, SECRET_TEXT), (mount.path, OPEN_NAME, OPEN_TEXT)):
        (folder / name).mkdir()
        (folder / name / name).write_bytes(text * 10_000)
        (folder / name / "small").write_bytes(text)
        (folder / name / "link").symlink_to(name)
        os.setxattr(folder / name / "small", f"user.{name}", text)
    mount.sync()
    secrets = [PASSPHRASE.encode(), key_file.read_bytes().strip(), SECRET_NAME.encode(), SECRET_TEXT]
    assert not [each for each in secrets if each in commands_and_environments()]
    backup = Path(
        program("cv", "backup", "--dir", cluster.home, "--to", vaults.folder / "backups").split()[-1]
    )
    program("cv", "export", backup, "--chunks", cluster.home, "--to", out)
    places = (cluster.home, mount.cache, backup, out, *offsite_backup_and_its_export(cluster))
    cluster.sql("checkpoint")
    assert [files_with(each, *places) for each in secrets] == [[]] * len(secrets)
    assert files_with(OPEN_TEXT, cluster.home / "chunkserver-1"), "the search finds what is not encrypted"
    assert files_with(OPEN_NAME.encode(), cluster.home)

    exported, stock = out / mount.user / NAME, vaults.folder / "stock"
    stock.mkdir()
    for options in ([], ["-config", exported / "recovery.conf", "-passfile", key_file]):
        command = ["gocryptfs", "-q", "-ro", "-nosyslog", *options, exported / "encrypted", stock]
        subprocess.run(command, input=PASSPHRASE.encode(), check=True, timeout=60)
        try:
            assert (stock / SECRET_NAME / "link").read_bytes() == SECRET_TEXT * 10_000
        finally:
            unmount(stock, lazy=True)


def memory_of(pid):
    pieces = []
    with open(f"/proc/{pid}/mem", "rb", buffering=0) as memory:
        for line in Path(f"/proc/{pid}/maps").read_text().splitlines():
            start, end = (int(each, 16) for each in line.split()[0].split("-"))
            if line.split()[1].startswith("rw"):
                pieces.append(os.pread(memory.fileno(), end - start, start))
    return b"".join(pieces)


@pytest.mark.skipif(os.geteuid() != 0, reason="reads the memory of the keeper")
def test_the_keeper_never_has_the_passphrase_and_does_not_start_without_one(cluster, vaults):
    mount = cluster.mount()
    vault = vaults.create(mount)
    refused = vaults.attempt("open", vault, vaults.folder / "plain", secrets=[])
    assert (refused.returncode, "passphrase" in refused.stderr) == (1, True), refused.stderr
    plain = vaults.open(mount)
    memory = memory_of(vaults.record(plain).pid)
    assert os.fsencode(plain) in memory, "the search finds what the keeper knows"
    has_passphrase = PASSPHRASE.encode() in memory
    assert not has_passphrase
