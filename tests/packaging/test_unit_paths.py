"""The units are below /usr/lib, and survive an upgrade from 3aa67781, whose packages had them below /lib.

The real dpkg installs packages with only the units into a folder, in which /lib is a link as on Debian 12 and later.
"""

import os
import shutil
import subprocess
from pathlib import Path

import pytest

from cloudverge_cli.commands.unitfolder import write_packaged
from tests.fixtures.needs import needs

SOURCE = Path(__file__).parents[2] / "packaging/debian"
CLUSTER = "cloudverge-cluster-var-lib-cloudverge.service"


def pack(tree, version):
    (tree / "DEBIAN").mkdir(mode=0o755, exist_ok=True)
    fields = f"Package: {tree.name}\nVersion: {version}\nArchitecture: all\nMaintainer: a\nDescription: b\n"
    (tree / "DEBIAN/control").write_text(fields)
    subprocess.run(["dpkg-deb", "--root-owner-group", "--build", tree], check=True, capture_output=True)
    return tree.with_suffix(".deb")


def trees_of_units(folder):
    write_packaged(folder / "server")
    shutil.copytree(SOURCE / "client/usr/lib/systemd", folder / "client/usr/lib/systemd", symlinks=True)
    return folder / "client", folder / "server"


def test_the_packages_have_nothing_in_the_folders_that_are_links_into_usr(tmp_path):
    trees = *trees_of_units(tmp_path), SOURCE / "client", SOURCE / "server"
    assert {path.name for tree in trees for path in tree.iterdir()} == {"DEBIAN", "etc", "usr"}


@needs("dpkg")
@pytest.mark.parametrize("debian", [12, 13])
def test_an_upgrade_from_units_below_lib_keeps_all_units_and_what_is_enabled(tmp_path, debian):
    root, base = tmp_path / "root", tmp_path / "base"
    for folder in (root / "usr/lib", root / "var/lib/dpkg/updates", base / "usr/lib"):
        folder.mkdir(parents=True)
    (root / "lib").symlink_to("usr/lib")
    # dpkg keeps /lib because another package has it: as a folder in Debian 12, and as the link in Debian 13.
    (base / "lib").mkdir() if debian == 12 else (base / "lib").symlink_to("usr/lib")
    (base / "lib/libc.so").touch()

    def install(*packages):
        options = f"--root={root}", f"--log={tmp_path}/log", "--force-not-root", "--force-bad-path"
        subprocess.run(["dpkg", *options, "--install", *packages], check=True, capture_output=True)
        units = root / "usr/lib/systemd/system"
        return {str(path.relative_to(units)): path.read_text() for path in units.rglob("*.service")}

    released = trees_of_units(tmp_path / "released")
    for tree in released:
        os.renames(tree / "usr/lib", tree / "lib")
    before = install(pack(base, 1), *(pack(tree, 1) for tree in released))
    assert install(*(pack(tree, 2) for tree in trees_of_units(tmp_path / "new"))) == before
    assert {"cloudverge.service", "cloudverge-uploads.service"} < before.keys()
    assert "multi-user.target.wants/cloudverge-uploads.service" in before, "nothing else starts it at boot"
    assert (root / "lib/systemd/system" / CLUSTER).is_file(), "systemctl enable has made a link to this path"
