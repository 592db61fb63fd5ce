"""The programs of a released commit or of this tree, and a user who runs them.

A release is taken from the repository's history. It gets a virtual environment with its own packages, commands and
metadata. As on the machines of its users, it runs on the system's Python, with the libraries that the latest release
has locked: old code does not fit today's libraries, and the first two releases fail in the Python of conda-forge.
"""

import contextlib
import fcntl
import json
import os
import subprocess
import sys
import tempfile
import tomllib
from pathlib import Path

import devenv
from cloudverge_mount.process.runningmounts import mount_at
from tests.fixtures.cluster import detach, kill_process, try_program

ROOT = Path(__file__).parents[2]
CURRENT = Path(sys.executable).parent
SYSTEM_PYTHON = Path("/usr/bin/python3").resolve()
RELEASES = {
    "0ffb782": "0ffb782ef4429093874fd51dfcb1ff7b607dc334",
    "b9b78ce": "b9b78ce82a340ebad6db3d71f3913494107418dd",
    "df46313": "df463135640b21f4d6a024970cecfb155e45b68f",
    "3aa67781": "3aa677813ee5ccf64f68b089593849fdd3c247bb",
    "056b1cea": "056b1cea09d80e6d198a009aa49780da99c727cd",  # the fifth: items, redo files, vaults
}
FIRST, *WITH_HISTORY = RELEASES
LATEST = WITH_HISTORY[-1]
BEFORE_OFFSITE = ("0ffb782", "b9b78ce")  # they also have no buckets, pins, second factors or Python API
WITH_OFFSITE = [release for release in RELEASES if release not in BEFORE_OFFSITE]
WITH_MAIL = WITH_OFFSITE[1:]  # they also have notices, favourites, and shares of files and with teams
WITH_ITEMS = WITH_MAIL[1:]  # they also have vaults, and name stored bytes again
PASSWORD = "a password for the tests"
# It saves a third of each start.
RARE_COLLECTIONS = "import atexit, gc; gc.set_threshold(50_000); atexit.register(gc.freeze)"
OWN_STATUS = """
import importlib, sys
from cloudverge_cli.main import installed_verbs, run
module = importlib.import_module(installed_verbs()["status"].module)
own = [record for record in module.all_mounts() if record.mountpoint == sys.argv[1]]
module.all_mounts = lambda: own
run(["status", "--json"], installed_verbs())
"""


def _unpack(release, folder):
    archive = subprocess.run(["git", "-C", ROOT, "archive", RELEASES[release]], stdout=subprocess.PIPE)
    assert archive.returncode == 0, (
        f"this test needs a clone with the commit {release}: run git fetch --unshallow"
    )
    subprocess.run(["tar", "-xC", folder], input=archive.stdout, check=True)


def _released_libraries():
    """The folder with the libraries of all releases. The first caller installs them, and other workers wait."""
    libraries = devenv.VENV / f"libraries-{LATEST}-{SYSTEM_PYTHON.name}"
    with open(devenv.VENV / "libraries.lock", "w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not libraries.exists():
            with tempfile.TemporaryDirectory(dir=devenv.VENV) as scratch:
                _unpack(LATEST, scratch)
                command = [devenv.UV, "pip", "install", "-q", "--python", SYSTEM_PYTHON, "--compile-bytecode"]
                command += ["--target", "libraries", "-c", "requirements.lock", "-r", "pyproject.toml"]
                command += [f"--extra={name}" for name in ("embedded", "pyfuse3", "fsspec")]
                command += ["pytest", "hypothesis"]  # a test runs the simulations of the releases
                subprocess.run(command, cwd=scratch, env=devenv.prepare(), check=True)
                Path(scratch, "libraries").rename(libraries)
    return libraries


def install(release, folder):
    """Install a release in an empty folder. Returns the folder of its programs."""
    _unpack(release, folder)
    subprocess.run([SYSTEM_PYTHON, "-m", "venv", "--without-pip", folder / "venv"], check=True)
    (site,) = folder.glob("venv/lib/python*/site-packages")
    settings = tomllib.loads((folder / "pyproject.toml").read_text())
    rooms = [str(folder / room) for room in settings["tool"]["hatch"]["build"]["dev-mode-dirs"]]
    (site / "release.pth").write_text("\n".join([*rooms, str(_released_libraries()), RARE_COLLECTIONS]))
    project = settings["project"]
    metadata = site / f"cloudverge-{project.get('version', 0)}.dist-info"
    metadata.mkdir()
    (metadata / "METADATA").write_text(f"Name: cloudverge\nVersion: {project.get('version', 0)}\n")
    verbs = [f"{name} = {target}" for name, target in project["entry-points"]["cloudverge.verbs"].items()]
    (metadata / "entry_points.txt").write_text("\n".join(["[cloudverge.verbs]", *verbs]))
    programs = folder / "venv" / "bin"
    for name, target in project["scripts"].items():
        module, _, function = target.partition(":")
        (programs / name).write_text(f"#!{programs}/python\nfrom {module} import {function}\n{function}()\n")
        (programs / name).chmod(0o755)
    return programs


class Device:
    """A user's machine with default folders below ``home``. Assigning ``programs`` upgrades it."""

    def __init__(self, home, programs):
        self.home, self.programs, self.cloud = home, programs, home / "cloud"
        self.environment = {
            name: value for name, value in os.environ.items() if not name.startswith("CLOUDVERGE_")
        }
        self.environment |= {
            f"XDG_{kind.upper()}_HOME": str(home / kind) for kind in ("config", "cache", "state", "data")
        }
        home.mkdir()

    def attempt(self, program, *words, typed=""):
        command = [self.programs / program, *map(str, words)]
        # If this version loses a sign-in, it must fail, and not use the real cluster of this machine.
        guard = {"CLOUDVERGE_DATA_DIR": f"{os.devnull}/none"} if self.programs == CURRENT else {}
        if self.programs == CURRENT and program != "python":  # this starts much faster
            return try_program(program, *words, within_s=180, env=self.environment | guard, input=typed)
        return subprocess.run(
            command,
            env=self.environment | guard,
            cwd=self.home,
            input=typed,
            capture_output=True,
            text=True,
            timeout=180,
        )

    def run(self, program, *words, typed=""):
        done = self.attempt(program, *words, typed=typed)
        assert done.returncode == 0, f"{done.args} ended with {done.returncode}:\n{done.stderr}{done.stdout}"
        return done.stdout

    def cv(self, *words):
        return self.run("cv", *words)

    def json(self, *words):
        return json.loads(self.cv(*words, "--json"))

    def status(self):
        """``cv status --json`` for this device alone. The command itself also asks the mounts of other tests."""
        return json.loads(self.attempt("python", "-c", OWN_STATUS, self.cloud).stdout)

    def sign(self, verb, url, user):
        self.run("cv", verb, "--server", url, "--user", user, "--password-stdin", typed=f"{PASSWORD}\n")

    def mount(self, *options):
        self.run("cvmount", *options, self.cloud)

    def mount_without_a_network(self):
        command = ["unshare", "--net", self.programs / "cvmount", self.cloud]
        subprocess.run(command, env=self.environment, timeout=180, check=True)

    def umount(self):
        self.run("cvumount", self.cloud)

    @contextlib.contextmanager
    def mounted(self, *options):
        self.mount(*options)
        try:
            yield self.cloud
            self.umount()
        finally:
            self.crash()

    def crash(self):
        if record := mount_at(self.cloud):
            kill_process(record.pid)
        detach(self.cloud)
