"""The first steps of the README, as a user other than root. They download packages, so they need the network."""

import os
import pwd
import re
import shutil
import subprocess
import tempfile
from pathlib import Path

import pytest

import devenv

ROOT = Path(__file__).parents[2]
FOR_THE_NETWORK = re.compile(r"(PIP_|UV_|SSL_CERT_|REQUESTS_CA_)(?!CACHE).*|.*_proxy", re.IGNORECASE)
# udev opens /dev/fuse to all users, but containers have no udev. This device exists only in the test's namespace.
WITH_FUSE = """
mount -t tmpfs none "$HOME/.device"
mknod -m 666 "$HOME/.device/fuse" c 10 229
mount --bind "$HOME/.device/fuse" /dev/fuse
"$@"
"""
STEPS = """
trap '.venv/bin/cv down --force' EXIT
[ "$(id -u)" != 0 ]
{mount}
mountpoint ~/cloud
echo saved >~/cloud/note.txt
./dev run cv web --help
./dev run cv offsite --help
{umount}
[ ! -e ~/cloud/note.txt ]
{mount} --cache-dir ~/another-cache
cp ~/cloud/note.txt ~/read-again.txt
{umount}
"""


@pytest.fixture
def home():
    """Other users cannot reach pytest's own folders."""
    with tempfile.TemporaryDirectory(prefix="cv-home-", dir="/tmp") as folder:
        yield Path(folder)


def copy_tree(target):
    command = ["git", "-C", ROOT, "ls-files", "-z", "--cached", "--others", "--exclude-standard"]
    for name in filter(None, subprocess.check_output(command, text=True).split("\0")):
        if (ROOT / name).is_file():
            (target / name).parent.mkdir(parents=True, exist_ok=True)
            shutil.copy(ROOT / name, target / name)


def as_a_user(home):
    """The words before a command. With root, all its processes and mounts end with it."""
    if os.geteuid() != 0:
        return []
    user = pwd.getpwnam("nobody")
    (home / ".device").mkdir()
    subprocess.run(["chown", "-R", f"{user.pw_uid}:{user.pw_gid}", home], check=True)
    apart = ["unshare", "--mount", "--pid", "--mount-proc", "--kill-child", "sh", "-ec", WITH_FUSE, "sh"]
    return [*apart, "setpriv", f"--reuid={user.pw_uid}", f"--regid={user.pw_gid}", "--clear-groups"]


@pytest.mark.slow
@pytest.mark.timeout(900)
def test_the_first_steps_of_the_readme_work_for_a_user_other_than_root(home):
    if not os.access("/dev/fuse", os.W_OK) or not Path("/usr/bin/python3").exists():
        (pytest.fail if os.environ.get("CI") else pytest.skip)("needs /dev/fuse and the system's Python")
    readme = (ROOT / "README.md").read_text()
    mount = re.search(r"^    (\./dev mount ~/cloud) *(#.*)?$", readme, re.MULTILINE)
    umount = re.search(r"\./dev umount ~/cloud", readme)
    assert mount
    assert umount
    clone = home / "my clone"
    copy_tree(clone)
    env = {name: value for name, value in os.environ.items() if FOR_THE_NETWORK.fullmatch(name)}
    env |= {"HOME": str(home), "PATH": "/usr/bin:/bin"}
    command = [*as_a_user(home), "sh", "-exc", STEPS.format(mount=mount[1], umount=umount[0])]

    done = subprocess.run(
        command, cwd=clone, env=env, stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=850
    )

    assert done.returncode == 0, done.stderr + done.stdout
    assert (home / "read-again.txt").read_text() == "saved\n"
    assert done.stderr.count("dev: preparing") == 1
    is_downloaded = (clone / ".venv/bin/python").resolve().is_relative_to(clone)
    assert is_downloaded != Path(f"/usr/bin/python{devenv.VERSION}").exists()
    installed = {path.name.partition("-")[0] for path in clone.glob(".venv/lib/*/site-packages/*.dist-info")}
    assert not installed & {"pyfuse3", "pytest", "mypy", "ruff", "playwright", "pandas"}
