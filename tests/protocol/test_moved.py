"""Released module names. tests/releases checks that none is missing."""

import importlib

import pytest

from cloudverge_protocol.moved import MOVED


@pytest.mark.parametrize("released", [name for name in MOVED if name.count(".") >= 2 or "mount" not in name])
def test_a_released_name_gives_the_module_itself(released):
    assert importlib.import_module(released) is importlib.import_module(MOVED[released])


def test_modules_that_went_to_different_rooms_come_from_their_released_package():
    from cloudverge_mount.operations import files, vfs

    assert files.__name__ == "cloudverge_client.operations.files"
    assert vfs.__name__ == "cloudverge_client.space.vfs"


@pytest.mark.parametrize("name", ["cloudverge_mount.operations.nothing", "cloudverge_mount.nothing"])
def test_an_unknown_name_is_still_an_error(name):
    with pytest.raises(ModuleNotFoundError, match=name):
        importlib.import_module(name)
