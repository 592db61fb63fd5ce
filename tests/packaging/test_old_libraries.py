"""An upgrade to another version of Python leaves a running mount the modules that it has not loaded yet.

The real dpkg runs the scripts of the client's package, and installs stand-ins for its libraries into a folder.
"""

import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from tests.fixtures.needs import needs
from tests.packaging.test_unit_paths import SOURCE, pack

pytestmark = needs("dpkg")

PREFIX = Path("usr/lib/cloudverge")
SCRIPTS = "DEBIAN/preinst", "DEBIAN/postinst", "DEBIAN/postrm", PREFIX / "old-libraries"
PRESENT = Path(sys.executable).resolve()
# Like a real one, this mount has a file of its libraries in memory.
MOUNT = """import mmap, sys
sys.path.append(sys.argv[1])
with open(f"{sys.argv[1]}/late.py") as file:
    mapped = mmap.mmap(file.fileno(), 0, prot=mmap.PROT_READ)
print(flush=True)
input()
import late
"""


@pytest.fixture
def root(tmp_path):
    (tmp_path / "root/var/lib/dpkg/updates").mkdir(parents=True)
    return tmp_path / "root"


def dpkg(root, *words):
    options = f"--root={root}", f"--log={root}/log", "--force-not-root,bad-path,script-chrootless"
    done = subprocess.run(["dpkg", *options, *words], capture_output=True, text=True)
    assert (done.returncode, done.stderr) == (0, "")


def install(root, version, python, scripts=SCRIPTS):
    tree = root.parent / str(version) / "client"
    (tree / PREFIX / "lib" / python).mkdir(parents=True)
    (tree / PREFIX / "lib" / python / "late.py").write_text(f"print('version {version}')")
    (tree / PREFIX / "bin").mkdir()
    (tree / PREFIX / "bin/python").symlink_to(PRESENT)
    for script in scripts:
        (tree / script).parent.mkdir(mode=0o755, exist_ok=True)
        shutil.copy(SOURCE / "client" / script, tree / script)
        (tree / script).chmod(0o755)
    dpkg(root, "--install", pack(tree, version))


@pytest.fixture
def mount(root):
    """It was started before an upgrade from Python 3.11."""
    install(root, 1, "python3.11", scripts=())
    command = [root / PREFIX / "bin/python", "-Bc", MOUNT, root / PREFIX / "lib/python3.11"]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as process:
        assert process.stdout.readline()
        install(root, 2, PRESENT.name)
        yield process


def test_the_old_libraries_stay_until_an_upgrade_finds_them_unused(root, mount):
    install(root, 3, PRESENT.name)
    assert mount.communicate("\n")[0] == "version 1\n"
    install(root, 4, PRESENT.name)
    assert [path.name for path in (root / PREFIX).glob("lib*/*")] == [PRESENT.name]


@pytest.mark.usefixtures("mount")
def test_a_removal_deletes_the_old_libraries(root):
    dpkg(root, "--remove", "client")
    assert not (root / PREFIX).exists()
