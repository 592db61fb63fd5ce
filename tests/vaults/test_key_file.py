"""A creation never removes or replaces a key that opens a vault."""

import pytest

from cloudverge_cli.commands import vault as commands
from cloudverge_cli.vaults import keys
from cloudverge_protocol.errors import Refused
from tests.vaults.conftest import NAME, PASSPHRASE


def create(vaults, key_file):
    commands._create_with_key_file(vaults.folder / NAME, PASSPHRASE, keys.new_recovery_key(), key_file)


def test_the_key_stays_if_the_new_vault_goes_out_of_sight(vaults, monkeypatch):
    write_config = keys.write_config

    def write_and_move(vault, config):
        write_config(vault, config)
        vault.rename(vault.with_name("moved.vault"))

    monkeypatch.setattr(keys, "write_config", write_and_move)
    create(vaults, vaults.key_file)
    assert vaults.key_file.exists()


def test_the_second_of_two_creations_keeps_the_first_key_and_leaves_no_false_one(vaults):
    create(vaults, vaults.key_file)
    key, other = vaults.key_file.read_text(), vaults.folder / "other-key"
    with pytest.raises(FileExistsError):
        create(vaults, other)
    with pytest.raises(Refused, match="exists already"):
        create(vaults, vaults.key_file)
    assert (vaults.key_file.read_text(), other.exists()) == (key, False)
