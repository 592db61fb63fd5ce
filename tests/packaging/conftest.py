"""The Debian packages of this tree, and a minimal Debian that has only their dependencies and systemd."""

import fcntl
import os
import shutil
import subprocess
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[2]
FOR_BOOTING = "systemd systemd-sysv dbus dbus-user-session libpam-systemd iproute2 ifupdown"
NO_MAIN_CLUSTER = (
    'cd "$1/etc" && mkdir -p postgresql-common/createcluster.d && '
    "echo create_main_cluster = false >postgresql-common/createcluster.d/test.conf"
)


def made_once(tmp_path_factory, name, make):
    """A folder that all workers of this run share. CLOUDVERGE_TEST_PACKAGING keeps it for later runs."""
    base = tmp_path_factory.getbasetemp()
    shared = base.parent if "PYTEST_XDIST_WORKER" in os.environ else base
    folder = Path(os.environ.get("CLOUDVERGE_TEST_PACKAGING", shared), name)
    with folder.with_suffix(".lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not folder.exists():
            make(folder.with_suffix(".new"))
            folder.with_suffix(".new").rename(folder)
    return folder


@pytest.fixture(scope="session")
def debs(tmp_path_factory):
    return made_once(
        tmp_path_factory, "debs", lambda to: subprocess.run([ROOT / "dev", "deb", to], check=True)
    )


@pytest.fixture(scope="session")
def debian(tmp_path_factory, debs):
    """Its release and its mirror are those of this machine. The machines of the tests have no way to that mirror."""
    if os.geteuid() != 0 or shutil.which("mmdebstrap") is None:
        pytest.skip("needs root and mmdebstrap")

    def bootstrap(folder):
        query = ["apt-get", "indextargets", "--format", "$(RELEASE) $(REPO_URI)", "Label: Debian"]
        release, mirror = min(subprocess.check_output(query, text=True).splitlines()).split()
        fields = [
            subprocess.check_output(["dpkg-deb", "-f", each, "Depends"], text=True)
            for each in debs.rglob("*.deb")
            if each.parent.name != "desktop"  # so the tests show that no other package needs GTK
        ]
        needed = {each.split()[0] for each in ",".join(fields).split(",")}
        needed -= {"cloudverge-client", "cloudverge-server"}
        options = ["--quiet", "--variant=apt", f"--include={FOR_BOOTING} {' '.join(needed)}"]
        options += ['--aptopt=Acquire::Check-Date "false"', "--dpkgopt=force-unsafe-io"]
        options += [f"--setup-hook={NO_MAIN_CLUSTER}", "--hook-dir=/usr/share/mmdebstrap/hooks/merged-usr"]
        subprocess.run(["unshare", "--mount", "mmdebstrap", *options, release, folder, mirror], check=True)

    return made_once(tmp_path_factory, "debian", bootstrap)
