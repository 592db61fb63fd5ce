"""Vaults with the real gocryptfs, in real mounts."""

import json
import shutil

import pytest

from cloudverge_mount.process.openvaults import all_vaults, close
from tests.devices.conftest import pair
from tests.fixtures.cluster import program, try_program, wait_until

__all__ = ["pair"]

PASSPHRASE = "five quite random words here"
NAME = "private.vault"


class Vaults:
    """Runs ``cv vault`` for the vault ``NAME`` of each mount. Its open folders are below ``folder``."""

    def __init__(self, folder):
        self.folder, self.key_file, self._count = folder, folder / "recovery-key", 0

    def attempt(self, *arguments, secrets=(PASSPHRASE,)):
        lines = "".join(f"{each}\n" for each in secrets)
        return try_program("cv", "vault", *arguments, "--password-stdin", input=lines)

    def create(self, mount):
        done = self.attempt("create", mount / NAME, "--key-file", self.key_file, "--yes")
        assert done.returncode == 0, done.stderr
        return mount / NAME

    def open(self, mount, *options, secret=PASSPHRASE, expect="writable"):
        self._count += 1
        plain = self.folder / f"plain, {self._count}"
        done = self.attempt("open", mount / NAME, plain, *options, secrets=[secret])
        assert done.returncode == 0, done.stderr
        assert self.record(plain).state == expect, done.stdout
        return plain

    def close(self, plain, *options):
        program("cv", "vault", "close", plain, *options, within_s=30)

    def record(self, plain):
        return next((each for each in all_vaults() if each.folder == str(plain)), None)

    def await_state(self, plain, state):
        wait_until(lambda: self.record(plain).state == state, 90, f"the vault is {state}")
        return self.record(plain).reason

    def listed(self, mount):
        return json.loads(program("cv", "status", "--json", mount.path))["vaults"]


@pytest.fixture
def vaults(tmp_path):
    if shutil.which("gocryptfs") is None:
        pytest.skip("needs gocryptfs")
    yield Vaults(tmp_path)
    for record in all_vaults():
        if record.folder.startswith(f"{tmp_path}/"):
            close(record, force=True)
