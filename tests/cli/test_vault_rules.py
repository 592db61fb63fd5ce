"""The decisions about vaults that need no mount."""

import json

import pytest

from cloudverge_cli.vaults.hiddenfiles import Copy, copy_in
from cloudverge_cli.vaults.keeper import FRESH_S, PAUSE_MAX_S, Step, next_step
from cloudverge_cli.vaults.keys import FEATURES, has_our_settings, new_recovery_key, recovery_key_in
from cloudverge_cli.vaults.lock import Hold
from cloudverge_client.journal.reconcile import conflict_name

LONG = "gocryptfs.longname." + "h" * 43
SCRYPT = {"Salt": "", "N": 65536, "R": 8, "P": 1, "KeyLen": 32}
CONFIG = {"Creator": "", "EncryptedKey": "", "ScryptObject": SCRYPT, "Version": 2}
CONFIG |= {"FeatureFlags": FEATURES, "LongNameMax": 175}


@pytest.mark.parametrize(
    ("hold", "age_s", "paused_s", "offline", "step"),
    [
        (Hold.HELD, 1, 0, False, Step.RUN),
        (Hold.HELD, 1, PAUSE_MAX_S + 1, False, Step.RUN),
        (Hold.HELD, FRESH_S, 0, True, Step.PAUSE),
        (Hold.HELD, 8 * 3600, 0, False, Step.PAUSE),  # after a suspend
        (Hold.OFFLINE, 1, 0, True, Step.RUN),
        (Hold.OFFLINE, 1, 0, False, Step.PAUSE),
        (Hold.OFFLINE, 1, PAUSE_MAX_S + 1, False, Step.CLOSE),
        (Hold.UNSURE, 1, 0, True, Step.PAUSE),
        (Hold.LOST, 0, 0, True, Step.CLOSE),
    ],
)
def test_gocryptfs_runs_only_with_a_fresh_lock_or_offline_with_consent(hold, age_s, paused_s, offline, step):
    assert next_step(hold, age_s, paused_s, offline=offline) is step


@pytest.mark.parametrize(
    "change",
    [
        {"FeatureFlags": [*FEATURES, "PlaintextNames"]},
        {"FeatureFlags": FEATURES[1:]},
        {"featureflags": ["PlaintextNames"]},
        {"FIDO2": {}},
        {"LongNameMax": 62},
        {"ScryptObject": SCRYPT | {"N": 1 << 30}},
        {"ScryptObject": SCRYPT | {"n": 1 << 30}},
        {"ScryptObject": None},
    ],
)
def test_a_configuration_with_other_settings_is_not_used(change):
    assert has_our_settings(json.dumps(CONFIG).encode())
    assert not has_our_settings(json.dumps(CONFIG | change).encode())


@pytest.mark.parametrize("config", [b"", b"[]", b"\xff", b"[" * 4096])
def test_a_damaged_configuration_is_not_used(config):
    assert not has_our_settings(config)


def test_a_recovery_key_may_be_typed_in_any_case_and_with_similar_digits():
    key = new_recovery_key()
    assert (len(key), recovery_key_in(f" {key.lower()}\n")) == (39, key)
    assert recovery_key_in("b01 8abcd") == "BOIB-ABCD"


@pytest.mark.parametrize("name", ["a-_Z" * 6, "b" * 175, LONG, f"{LONG}.name"])
@pytest.mark.parametrize("device", ["pc", "Zoë's (old) pc.example.org", "d" * 40])
@pytest.mark.parametrize(("number", "suffix"), [(1, ""), (12, " 12")])
def test_each_conflict_name_that_the_mount_gives_is_recognised(name, device, number, suffix):
    label = f"{device}, 2026-12-01"
    copy = conflict_name(name.encode(), label.encode(), number, 247).decode()
    assert copy_in(copy) == Copy(name, f" ({label}){suffix}")


@pytest.mark.parametrize(
    "name", ["a" * 22, LONG, "notes (pc, 2026-12-01).txt", "gocryptfs (pc, 2026-12-01).conf"]
)
def test_other_files_are_no_conflict_copies_of_encrypted_ones(name):
    assert copy_in(name) is None
