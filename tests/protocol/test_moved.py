"""Released module names. tests/releases checks that none is missing."""

import importlib
import importlib.util

import pytest

from cloudverge_protocol.moved import MOVED


def is_package(name):
    return importlib.util.find_spec(name).submodule_search_locations is not None


@pytest.mark.parametrize("released", [name for name, today in MOVED.items() if not is_package(today)])
def test_a_released_name_gives_the_module_itself(released):
    assert importlib.import_module(released) is importlib.import_module(MOVED[released])


def test_modules_that_went_to_different_packages_come_from_their_released_package():
    from cloudverge_mount.operations import files, vfs

    assert files.__name__ == "cloudverge_client.operations.files"
    assert vfs.__name__ == "cloudverge_client.space.vfs"


def test_a_renamed_package_gives_its_modules_under_the_released_name():
    from cloudverge_client.sharing import recalls

    assert recalls is importlib.import_module("cloudverge_client.otherdevices.recalls")


@pytest.mark.parametrize("name", ["cloudverge_mount.operations.nothing", "cloudverge_mount.nothing"])
def test_an_unknown_name_is_still_an_error(name):
    with pytest.raises(ModuleNotFoundError, match=name):
        importlib.import_module(name)
