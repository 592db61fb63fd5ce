"""What users have stored with a release: made by its own commands, in its default folders."""

import json
import os
import random
import subprocess

import httpx

from tests.fixtures.cluster import Cluster
from tests.fixtures.serviceusers import Operator
from tests.releases.installed import CURRENT, FIRST, PASSWORD, Device

WITH_ACLS = ("-o", "fuse=direct,acl")  # the releases need this for root
ODD_NAMES = ("caf\udce9", "line\nbreak", "x" * 255)
QUOTA_BYTES = 500_000_000


def make_files(top):
    (top / "folder" / "empty").mkdir(parents=True)
    for number, name in enumerate(("folder/text", "renamed", "deleted", "replaced", *ODD_NAMES)):
        (top / name).write_text(f"file {number}\n")
    (top / "random").write_bytes(random.Random(1).randbytes(3_000_000))
    (top / "second name").hardlink_to(top / "random")
    (top / "link").symlink_to("folder/text")
    (top / "folder" / "text").chmod(0o640)
    os.mkfifo(top / "fifo")
    os.setxattr(top / "folder" / "empty", "user.note", b"\xffkept")
    subprocess.run(["setfacl", "-m", "u:1:rw", top / "random"], check=True)


def change_files(top):
    with (top / "folder" / "text").open("a") as file:
        file.write("more\n")
    (top / "new").mkdir()
    (top / "new" / "uns\udce9nt").write_bytes(random.Random(2).randbytes(300_000))
    os.setxattr(top / "new", "user.note", b"unsent")
    (top / "renamed").rename(top / "new" / "renamed")
    (top / "deleted").unlink()
    (top / "temporary").write_text("saved by rename")
    (top / "temporary").rename(top / "replaced")


def differences(expected, found, *options):
    """All that rsync would change in ``found``."""
    command = ["rsync", "-aHAXcni", "--delete", *options, f"{expected}/", f"{found}/"]
    return subprocess.check_output(command, text=True).splitlines()


class Household:
    """A cluster, Ann with a laptop and a desktop, and Bob. ``stored`` has the files that Ann has uploaded."""

    def __init__(self, release, programs):
        self.release, self.programs, self.has_history = release, programs, release != FIRST
        self.cluster = Cluster()
        self.folder, self._devices = self.cluster.folder, []
        self.at = ("--dir", self.cluster.home)
        self.stored, self.changed = self.folder / "stored", self.folder / "changed"
        self.browser = httpx.Client(trust_env=False, timeout=60)
        self.laptop, self.desktop, self.bob = (self.device(programs) for _ in range(3))

    def device(self, programs=CURRENT):
        self._devices.append(Device(self.cluster.new_path("home"), programs))
        return self._devices[-1]

    def new_device_of_ann(self):
        device = self.device()
        device.sign("login", self.url, "ann")
        return device

    def up(self):
        for _ in range(3):  # the releases give each server 30 s, also on a busy machine
            done = self.laptop.attempt(
                "cv", "up", *self.at, "--chunkservers", 2, "--restart", "never", "--json"
            )
            if "was not ready" not in done.stderr:
                break
        assert done.returncode == 0, done.stderr
        self.cluster.report = json.loads(done.stdout)
        self.url = self.cluster.report["auth_url"]

    def fill(self):
        """Afterwards the laptop is mounted."""
        self.up()
        self.laptop.sign("signup", self.url, "ann")
        self.desktop.sign("login", self.url, "ann")
        self.bob.sign("signup", self.url, "bob")
        make_files(self.stored)
        with self.desktop.mounted(*WITH_ACLS) as cloud:
            subprocess.run(["rsync", "-aHAX", f"{self.stored}/", cloud / "files"], check=True)
            for name in ("shared", "thesis"):
                (cloud / name).mkdir()
                (cloud / name / "text").write_text(f"first {name}")
        self.laptop.mount(*WITH_ACLS)
        self._share(self.laptop, self.laptop.cloud / "shared")
        if self.has_history:
            self._make_conflict()
            self._make_history(self.laptop, self.laptop.cloud / "thesis")
        if page := self.cluster.report.get("web_url"):
            self.browser.post(f"{page}/sign-in", data={"user": "ann", "password": PASSWORD})

    def _share(self, ann, folder):
        ann.cv("admin", "claim", "--invite-file", self.cluster.home / "secrets" / "admin-invitation")
        ann.cv("admin", "quota", "user", "bob", "--bytes", QUOTA_BYTES)
        self.answers = self.create_rights(ann, folder, "team")
        ann.cv("member", "add", "team", "bob", "editor")
        ann.cv("grant", folder, "--token", "scanner", "--token-file", self.folder / "token")
        self.revoked_link = ann.json("link", folder / "text")
        ann.cv("revoke", self.revoked_link["id"])

    @staticmethod
    def create_rights(ann, folder, space):
        """The answers of the commands that create something."""
        return {
            "space create": ann.json("space", "create", space),
            "admin invite create": ann.json("admin", "invite", "create"),
            "grant": ann.json("grant", folder, "--to", "bob"),
            "link": ann.json("link", folder / "text"),
        }

    def _make_conflict(self):
        self._work_offline(lambda cloud: (cloud / "both").write_text("laptop"))
        self.up()
        with self.desktop.mounted() as cloud:
            (cloud / "both").write_text("desktop")
        self.laptop.mount(*WITH_ACLS)
        self.laptop.cv("sync", self.laptop.cloud)

    def _make_history(self, ann, folder):
        (folder / "notes").write_text("deleted later")
        ann.cv("snapshot", folder, "draft")
        (folder / "text").write_text("second thesis")
        (folder / "notes").rename(ann.cloud / ".Trash-0/files/notes")  # rm does not keep a file this young
        ann.cv("sync", folder)
        assert "notes" in ann.cv("trash", folder)
        self._restore_some(ann, ann.cloud / "tidied")
        ann.cv("backup", *self.at, "--to", self.folder / "backups")

    def _restore_some(self, ann, top):
        """A folder is partly restored twice and then renamed, and a restored file is renamed."""
        (top / "old").mkdir(parents=True)
        for name in ("old/back", "old/left", "file", "gone"):
            (top / name).write_text(name)
        ann.cv("snapshot", top, "untidy")
        for deleted, restored in (("old", "old/back"), ("old", "old/back"), ("file", "file"), ("gone", "")):
            (top / deleted).rename(ann.cloud / ".Trash-0/files" / os.urandom(4).hex())
            if restored:
                ann.cv("restore", top / restored)
        (top / "old").rename(top / "new")
        (top / "file").rename(top / "renamed")
        self.past = self.past_of(ann, top)

    @staticmethod
    def past_of(ann, top):
        """The trash, and the times of versions."""
        paths = ("new/back", "new/left", "file", "gone")
        versions = {
            (path, round(each["at"], 3)) for path in paths for each in ann.json("history", top / path)
        }
        return sorted(each["path"] for each in ann.json("trash", top)), versions

    def _work_offline(self, work):
        assert differences(self.stored, self.laptop.cloud / "files") == []  # this also fills the cache
        os.listdir(self.laptop.cloud)
        (self.laptop.cloud / "online").touch()  # the first change fetches numbers for new files
        self.laptop.cv("sync", self.laptop.cloud)
        for name in ("metaserver-1", *self.cluster.chunkservers()):
            self.cluster.kill(name)
        work(self.laptop.cloud)
        self.laptop.crash()

    def upgrade(self):
        """The laptop crashes with unsent changes, see ``changed``. Then it and the servers get this version."""
        make_files(self.changed)
        change_files(self.changed)
        self._work_offline(lambda cloud: change_files(cloud / "files"))
        assert any(self.laptop.home.glob("*/cloudverge/*/journal/*"))
        self.laptop.programs = CURRENT
        self.laptop.cv("down", "--force", *self.at)
        self.operator = Operator(self.cluster)  # other users cannot run the Python of the tests
        self.after_upgrade = self.operator.up()

    def close(self):
        self.browser.close()
        for device in self._devices:
            device.crash()
        self.cluster.close()
