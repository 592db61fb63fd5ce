"""What each archive contains, and how it is looked at. The archives depend on these values: only add to them."""

import contextlib
import os
import random
import subprocess

import httpx

from tests.fixtures.device import PASSWORD, Device
from tests.web.browsing import Visitor

ODD_NAMES = ("caf\udce9", "line\nbreak", "x" * 255)
MODIFIED_NS = 1_700_000_000_123_456_789
QUOTA_BYTES = 500_000_000
ARCHIVED = b"only the bucket has this line\n" * 1000
NEWER = b"no backup has this line\n" * 1000
ANN, DAVE, DISPLAY_NAME = "ann@example.org", "dave@example.org", "Ann Miller"
PASSPHRASE = "five quite random words here"
DRAFTS = ("the first draft", "the second, longer draft")


def make_files(top):
    """What Ann has uploaded. Buckets and backups are encrypted, so each byte here enlarges an archive twice."""
    (top / "folder" / "empty").mkdir(parents=True)
    for number, name in enumerate(("folder/text", "renamed", "deleted", "replaced", *ODD_NAMES)):
        (top / name).write_text(f"file {number}\n")
    (top / "random").write_bytes(random.Random(1).randbytes(70_000))  # more than one block
    (top / "second name").hardlink_to(top / "random")
    (top / "link").symlink_to("folder/text")
    (top / "folder" / "text").chmod(0o640)
    os.mkfifo(top / "fifo")
    os.setxattr(top / "folder" / "empty", "user.note", b"\xffkept")
    subprocess.run(["setfacl", "-m", "u:1:rw", top / "random"], check=True)
    for path in (top, *top.rglob("*")):
        os.utime(path, ns=(MODIFIED_NS, MODIFIED_NS), follow_symlinks=False)


def change_files(top):
    """What her laptop has not sent."""
    with (top / "folder" / "text").open("a") as file:
        file.write("more\n")
    (top / "new").mkdir()
    (top / "new" / "uns\udce9nt").write_bytes(random.Random(2).randbytes(1009) * 3000)
    os.setxattr(top / "new", "user.note", b"unsent")
    (top / "renamed").rename(top / "new" / "renamed")
    (top / "deleted").unlink()
    (top / "temporary").write_text("saved by rename")
    (top / "temporary").rename(top / "replaced")


def differences(expected, found, *options):
    """All that rsync would change in ``found``."""
    command = ["rsync", "-aHAXcni", "--delete", *options, f"{expected}/", f"{found}/"]
    return subprocess.check_output(command, text=True).splitlines()


def past_of(device, top):
    """The trash, and the times of versions."""
    paths = ("new/back", "new/left", "file", "gone")
    versions = {(path, round(each["at"], 3)) for path in paths for each in device.json("history", top / path)}
    return [sorted(each["path"] for each in device.json("trash", top)), sorted(map(list, versions))]


def vault(device, verb, *words):
    folder = device.cloud / "private.vault"
    device.run("cv", "vault", verb, folder, *words, "--password-stdin", typed=f"{PASSPHRASE}\n")


@contextlib.contextmanager
def open_vault(device):
    """The device must be mounted."""
    vault(device, "open", plain := device.home / "private")
    try:
        yield plain
    finally:
        device.cv("vault", "close", plain)


class Household:
    """A cluster and the devices of its users. ``stored`` has the files that Ann has uploaded."""

    def __init__(self, cluster):
        self.cluster, self.folder, self._devices = cluster, cluster.folder, []
        self.at = "--dir", cluster.home
        self.target = self.folder / "target", "--key-file", self.folder / "key"
        self.laptop, self.desktop, self.tablet = map(self.device, ("laptop", "desktop", "tablet"))  # of Ann
        self.bob, self.erin = self.device("bob"), self.device("erin")
        self.stored = self.folder / "stored"
        make_files(self.stored)

    @property
    def url(self):
        return self.cluster.report["auth_url"]

    def device(self, name=""):
        """The device with this name, or a new one."""
        self._devices.append(Device(self.folder / (name or f"device-{os.urandom(4).hex()}")))
        return self._devices[-1]

    def accepts_carol(self, code):
        words = "login", "--server", self.url, "--user", "carol", "--password-stdin"
        return self.device().attempt("cv", *words, typed=f"{PASSWORD}\n{code}\n").returncode == 0

    def disks_have(self, data):
        for path in self.cluster.home.glob("chunkserver-*/chunks/*/*.data"):
            with contextlib.suppress(FileNotFoundError):
                if data[:1000] in path.read_bytes():
                    return True
        return False

    def post(self, path, **body):
        return httpx.post(self.url + path, json=body, trust_env=False, timeout=60)

    @contextlib.contextmanager
    def visitor(self, user):
        """A browser that is signed in."""
        with Visitor(self.cluster.report["web_url"], user) as page:
            answer = page.post("/sign-in", data={"user": user, "password": PASSWORD})
            page.home = answer.raise_for_status().url.path
            yield page

    def close(self):
        for device in self._devices:
            device.crash()
