"""The two configurations of a vault. Both hold the master key: one under the passphrase, one under the recovery key.

gocryptfs does not authenticate the settings in a configuration. So the servers could turn off the encryption of names
there, and a configuration is used only if it has exactly the settings with which vaults are created.
"""

import base64
import json
import re
import secrets
from pathlib import Path
from typing import Final

from cloudverge_cli.vaults import gocryptfs
from cloudverge_host.files import write_atomically
from cloudverge_protocol.errors import Code, Refused
from cloudverge_protocol.vaultlayout import CONFIG, ENCRYPTED, LOCK, RECOVERY_CONFIG

FEATURES: Final = ["EMENames", "GCMIV128", "HKDF", "LongNameMax", "LongNames", "Raw64"]
SCRYPT_BYTES_MAX: Final = 1 << 30
CONFIG_BYTES_MAX: Final = 4096
PASSPHRASE_MIN: Final = 16  # the operator can try passphrases without any limit
KEY_BYTES: Final = 20


def new_recovery_key() -> str:
    """Eight groups of four letters and digits."""
    return recovery_key_in(base64.b32encode(secrets.token_bytes(KEY_BYTES)).decode())


def recovery_key_in(typed: str) -> str:
    """The usual form of a key that was copied by hand. Keys have O, I and B, but not 0, 1 and 8. Pure."""
    letters = re.sub(r"[\s-]", "", typed).upper().translate(str.maketrans("018", "OIB"))
    return "-".join(re.findall(".{1,4}", letters))


def check_passphrase(passphrase: str) -> None:
    """Raise Refused if it is too short for a new passphrase."""
    if len(passphrase) < PASSPHRASE_MIN:
        raise Refused(
            Code.INVALID, f"the passphrase needs at least {PASSPHRASE_MIN} characters: use five random words"
        )


def has_our_settings(config: bytes) -> bool:
    """Whether a configuration has exactly the settings with which vaults are created. Pure."""
    try:
        found = json.loads(config)
        # The JSON reader of gocryptfs ignores case, so "featureflags" would replace what is checked here.
        keys = {"Creator", "EncryptedKey", "ScryptObject", "Version", "FeatureFlags", "LongNameMax"}
        scrypt = found["ScryptObject"]
        return (
            set(found) == keys
            and sorted(found["FeatureFlags"]) == FEATURES
            and found["LongNameMax"] == gocryptfs.NAME_BYTES_MAX
            and set(scrypt) == {"Salt", "N", "R", "P", "KeyLen"}
            and 0 < 128 * float(scrypt["N"]) * float(scrypt["R"]) * float(scrypt["P"]) <= SCRYPT_BYTES_MAX
        )
    except ValueError, TypeError, KeyError, OverflowError, RecursionError:
        return False


def _bytes_of(file: Path) -> bytes:
    try:
        with file.open("rb") as opened:
            return opened.read(CONFIG_BYTES_MAX)
    except FileNotFoundError:
        return b""


def read_config(vault: Path, *, recover: bool) -> bytes:
    """The configuration for the passphrase, or for the recovery key. Raises Refused if it is not ours."""
    file = vault / RECOVERY_CONFIG if recover else vault / ENCRYPTED / CONFIG
    if not has_our_settings(config := _bytes_of(file)):
        advice = "bring it back with cv restore" + ("" if recover else ", or run cv vault passwd --recover")
        raise Refused(
            Code.INVALID, f"{file} is missing or has been changed, so the vault is not opened: {advice}"
        )
    return config


def has_same_key(vault: Path, earlier: Path) -> bool:
    """Whether an earlier state has the same master key, so that today's passphrase opens it.

    This compares the configurations for the recovery key, which never change during the life of a vault.
    """
    return _bytes_of(vault / RECOVERY_CONFIG) == _bytes_of(earlier / RECOVERY_CONFIG)


def write_config(vault: Path, config: bytes) -> None:
    """Replace the configuration for the passphrase."""
    write_atomically(vault / ENCRYPTED / CONFIG, config, 0o644)


def prepare(vault: Path, passphrase: str, recovery_key: str) -> tuple[bytes, bytes]:
    """Make the folders of a new vault, which may be an empty folder. Returns the configurations for ``finish``."""
    config = gocryptfs.new_config(passphrase)
    if not has_our_settings(config):
        raise Refused(
            Code.INVALID, "this gocryptfs makes another format than version 2.3: install that of Debian"
        )
    recovery = gocryptfs.with_secret(config, passphrase, recovery_key)
    vault.mkdir(exist_ok=True)
    (vault / ENCRYPTED).mkdir()  # fails for the second of two devices that create the vault at once
    (vault / LOCK).touch()
    return config, recovery


def finish(vault: Path, config: bytes, recovery: bytes) -> None:
    """Store the configurations. That for the recovery key comes first, so it may open the vault even if this fails."""
    write_atomically(vault / RECOVERY_CONFIG, recovery, 0o644)
    write_config(vault, config)
