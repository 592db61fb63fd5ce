"""The real Baloo is told to leave mounts and vaults alone."""

import os
import subprocess
from pathlib import Path

import pytest

from cloudverge_cli.commands.indexer import keep_indexer_out
from cloudverge_mount.process.runningmounts import mount_at
from tests.fixtures.cluster import Mount, program
from tests.fixtures.needs import needs

PASSPHRASE = "five quite random words here\n"


@pytest.mark.slow
@needs("balooctl")
@needs("gocryptfs")
def test_baloo_is_kept_out_of_a_mount_its_shares_and_a_vault_until_the_user_undoes_it(cluster):
    (first := cluster.mount()).umount()
    (home := cluster.new_path("home")).mkdir()
    own = {f"XDG_{kind}_HOME": str(home / f".{kind}") for kind in ("CONFIG", "STATE", "CACHE", "DATA")}
    environment, cloud, plain = os.environ | own | {"HOME": str(home)}, home / "cloud", home / "plain, 1"

    def baloo(verb, *folder):
        command = ["balooctl", "config", verb, "excludeFolders", *folder]
        listed = subprocess.check_output(command, env=environment, text=True)
        return {Path(line) for line in listed.splitlines()}

    def mount():
        program("cvmount", "--cluster", cluster.home, "--user", first.user, cloud, env=environment)
        return cluster.adopt(Mount(cloud, Path(mount_at(cloud).cache_dir), first.user))

    def vault(*arguments):
        program("cv", "vault", *arguments, "--password-stdin", input=PASSPHRASE, env=environment)

    mounted = mount()
    assert not (home / "cloud.shared").exists()
    vault("create", cloud / "a.vault", "--key-file", home / "key", "--yes")
    vault("open", cloud / "a.vault", plain)
    program("cv", "vault", "close", plain, env=environment)
    assert baloo("list") == {cloud, home / "cloud.shared", plain}

    baloo("rm", cloud)
    mounted.umount()
    mount()
    assert baloo("list") == {home / "cloud.shared", plain}


@pytest.mark.slow
@needs("balooctl")
def test_a_folder_outside_the_home_is_excluded_if_the_user_has_given_baloo_more_folders(
    tmp_path, monkeypatch
):
    for folder in (home := tmp_path / "home", plain := tmp_path / "data" / "plain"):
        folder.mkdir(parents=True)
    monkeypatch.setenv("HOME", str(home))
    for kind in ("CONFIG", "STATE", "CACHE", "DATA"):
        monkeypatch.setenv(f"XDG_{kind}_HOME", str(home / f".{kind}"))

    def excluded():
        keep_indexer_out(plain)
        listed = subprocess.check_output(["balooctl", "config", "list", "excludeFolders"], text=True)
        return [Path(line) for line in listed.splitlines()]

    assert not excluded()
    subprocess.run(["balooctl", "config", "add", "includeFolders", plain.parent], check=True)
    assert excluded() == [plain]
