"""Writes the archive of this tree: ``./dev run python -m tests.releases.freeze``, as root, on a released commit.

Users fill a cluster with the commands of this tree, in their default folders. At the end, Ann's laptop crashes with
unsent changes. ``facts`` has what the tests cannot know beforehand, such as links and codes.
"""

import contextlib
import os
import shutil
import subprocess
import sys

import httpx
import pyotp
import trio

from tests.auth.smtpserver import SENDER, mailbox
from tests.buckets.site import QUICK, store_of
from tests.fixtures import prefork
from tests.fixtures.cluster import PROGRAMS, Cluster, wait_until
from tests.fixtures.device import PASSWORD
from tests.fixtures.garage import garage
from tests.fixtures.seaweed import BUCKET
from tests.releases import archive, contents, simulatedjournal
from tests.releases.contents import ANN, ARCHIVED, DAVE, DRAFTS, NEWER, Household, differences

# An archive must not name the machine that has made it. Its ids also differ from those of each machine that opens it.
ON_ANOTHER_MACHINE = """
    hostname home && ip link set lo up && mount -t tmpfs none /run &&
    cat /proc/sys/kernel/random/uuid >/run/boot && mount --bind /run/boot /proc/sys/kernel/random/boot_id &&
    tr -d - </proc/sys/kernel/random/uuid >/run/machine && mount --bind /run/machine /etc/machine-id &&
    umask 022 && exec "$@"
"""


class Filling(Household):
    """Each step leaves the cluster running and the laptop mounted."""

    def __init__(self, cluster):
        super().__init__(cluster)
        self.facts = {}

    def fill(self, s3, box):
        self.upload()
        self.share()
        self.make_conflict()
        self.make_history()
        self.sign_in_on_the_page()
        self.outlast_the_backup()
        self.pin()
        self.enrol()
        self.share_with_a_team()
        self.set_up_mail(box)
        self.save_and_rename()
        self.make_vault()
        self.fill_bucket(s3)
        self.back_up_offsite()

    def upload(self):
        self.cluster.up()
        self.laptop.sign("signup", self.url, "ann")
        self.desktop.sign("login", self.url, "ann")
        self.bob.sign("signup", self.url, "bob")
        self.erin.sign("signup", self.url, "erin")
        with self.desktop.mounted() as cloud:
            subprocess.run(["rsync", "-aHAX", f"{self.stored}/", cloud / "files"], check=True)
            for name in ("shared", "thesis"):
                (cloud / name).mkdir()
                (cloud / name / "text").write_text(f"first {name}")
        self.laptop.mount()

    def share(self):
        ann, folder = self.laptop, self.laptop.cloud / "shared"
        ann.cv("admin", "claim", "--invite-file", self.cluster.home / "secrets" / "admin-invitation")
        ann.cv("admin", "quota", "user", "bob", "--bytes", contents.QUOTA_BYTES)
        ann.cv("space", "create", "team")
        ann.cv("admin", "invite", "create")
        self.facts["grant"] = ann.json("grant", folder, "--to", "bob")["id"]
        self.facts["link"] = ann.json("link", folder / "text")["url"]
        ann.cv("member", "add", "team", "bob", "editor")
        ann.cv("grant", folder, "--token", "scanner", "--token-file", self.folder / "token")
        revoked = ann.json("link", folder / "text")
        ann.cv("revoke", revoked["id"])
        self.facts["revoked_link"] = revoked["url"]

    def make_conflict(self):
        self.work_offline(lambda cloud: (cloud / "both").write_text("laptop"))
        self.cluster.up()
        with self.desktop.mounted() as cloud:
            (cloud / "both").write_text("desktop")
        self.laptop.mount()
        self.laptop.cv("sync", self.laptop.cloud)

    def make_history(self):
        ann, folder = self.laptop, self.laptop.cloud / "thesis"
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
        self.facts["past"] = contents.past_of(ann, top)

    def sign_in_on_the_page(self):
        with httpx.Client(base_url=self.cluster.report["web_url"], trust_env=False, timeout=60) as browser:
            browser.post("/sign-in", data={"user": "ann", "password": PASSWORD})
            self.facts["cookies"] = dict(browser.cookies)

    def outlast_the_backup(self):
        """Erin's device has a file that the metadata backup lacks."""
        with self.erin.mounted() as cloud:
            (cloud / "newer").write_bytes(NEWER)
            self.erin.cv("sync", cloud)
            self.erin.cv("pin", cloud)

    def pin(self):
        self.tablet.sign("login", self.url, "ann")
        with self.tablet.mounted() as cloud:
            (cloud / "archived").write_bytes(ARCHIVED)
            self.tablet.cv("pin", cloud / "files")
        shutil.rmtree(self.tablet.home / "cache", ignore_errors=True)

    def enrol(self):
        """Carol has an authenticator app, and has used one of her recovery codes."""
        carol = self.device()
        carol.sign("signup", self.url, "carol")
        command = [PROGRAMS / "cv", "2fa", "enable", "--password-stdin"]
        environment = carol.environment | {"PYTHONUNBUFFERED": "1"}
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
        with subprocess.Popen(command, env=environment, text=True, **pipes) as enable:
            secret = enable.stdout.readline().strip()
            used, unused, *_ = enable.communicate(f"{pyotp.TOTP(secret).now()}\n", 180)[0].split()
        assert self.accepts_carol(used)
        self.facts |= {"authenticator": secret, "used_code": used, "unused_code": unused}

    def share_with_a_team(self):
        """Bob also gets a single file. Ann has a display name and a favourite."""
        ann, cloud = self.laptop, self.laptop.cloud
        (cloud / "for the team").mkdir()
        for path in (cloud / "for the team" / "plan", cloud / "offer"):
            path.write_text(f"the {path.name}")
        ann.cv("sync", cloud)
        self.facts["team_grant"] = ann.json("grant", cloud / "for the team", "--to", "team:team")["id"]
        self.facts["file_grant"] = ann.json("grant", cloud / "offer", "--to", "bob")["id"]
        ann.cv("admin", "directory", "open")
        with self.visitor("ann") as page:
            page.post("/account", data={"display_name": contents.DISPLAY_NAME}).raise_for_status()
            page.post(f"/favourite/{page.space}/offer", data={"on": "1"}).raise_for_status()

    def set_up_mail(self, box):
        """Ann has a confirmed address and an unused link for a password, and has invited Dave by mail."""
        self.facts["mail_port"] = port = box.settings["port"]
        server = f"127.0.0.1:{port}", "--security", "none"
        self.laptop.cv("admin", "mail", "set", *server, "--from", SENDER, "--to", ANN)
        with self.visitor("ann") as page:
            confirmation = {"change": "confirm", "secret": box.secret(ANN, "Test")}
            page.post("/email", data=confirmation).raise_for_status()
        self.laptop.cv("admin", "invite", "create", "--mail", DAVE)
        self.facts["invitation"] = box.secret(DAVE)
        self.post("/v1/reset/begin", account="ann").raise_for_status()
        self.facts["reset_secret"] = box.secret(ANN, "new password")
        self.cluster.sql("update auth.mail_links set until = until + interval '1 day'")  # for slow machines

    def save_and_rename(self):
        """Ann makes a link to "draft", saves it by a rename, and then calls it "letter"."""
        ann, folder = self.laptop, self.laptop.cloud / "letters"
        folder.mkdir()
        (folder / "draft").write_text(DRAFTS[0])
        ann.cv("snapshot", folder, "first")
        self.facts["letter_link"] = ann.json("link", folder / "draft")["url"]
        (folder / "draft.new").write_text(DRAFTS[1])
        (folder / "draft.new").rename(folder / "draft")
        ann.cv("sync", folder)
        (folder / "draft").rename(folder / "letter")

    def make_vault(self):
        contents.vault(self.laptop, "create", "--key-file", self.folder / "vault key", "--yes")
        with contents.open_vault(self.laptop) as plain:
            (plain / "diary").write_text("dear diary")
        self.laptop.cv("sync", self.laptop.cloud)

    def fill_bucket(self, s3):
        assert self.disks_have(ARCHIVED)
        address = f"s3://{BUCKET}/cloud", *s3.options
        self.laptop.cv("bucket", "add", "cold", *address, "--after", 0, "--settle", 0, *self.at)
        wait_until(lambda: not self.disks_have(ARCHIVED), 180, "the file has left the disks", 0.3)
        self.cluster.up()  # the report now has the gateway

    def back_up_offsite(self):
        self.laptop.cv("offsite", "set", *self.target, *self.at)
        self.laptop.cv("offsite", "run", *self.at)
        self.facts["offsite_backup"] = self.laptop.json("offsite", "list", *self.at)[-1]["name"]

    def work_offline(self, work):
        """Afterwards the laptop has crashed, and the metaserver and the chunkservers have been killed."""
        assert differences(self.stored, self.laptop.cloud / "files") == []  # this also fills the cache
        os.listdir(self.laptop.cloud)
        (self.laptop.cloud / "online").touch()  # the first change fetches numbers for new files
        self.laptop.cv("sync", self.laptop.cloud)
        for name in ("metaserver-1", *self.cluster.chunkservers()):
            self.cluster.kill(name)
        work(self.laptop.cloud)
        self.laptop.crash()

    def save_bucket(self, s3):
        store = store_of(s3, "cloud")
        for each in store.list().collect():
            path = self.folder / "bucket" / each["path"]
            path.parent.mkdir(parents=True, exist_ok=True)
            path.write_bytes(store.get(each["path"]).bytes())


def freeze(release):
    prefork.PROGRAMS.clear()  # forks take shortcuts, such as weak hashes of passwords
    with (
        garage(archive.BUCKET_ACCESS) as s3,
        mailbox("none") as box,
        contextlib.closing(Cluster(2, 2, QUICK)) as cluster,
        contextlib.closing(Filling(cluster)) as home,
    ):
        home.fill(s3, box)
        home.work_offline(lambda cloud: contents.change_files(cloud / "files"))
        assert any(home.laptop.home.glob("state/cloudverge/*/journal/*"))
        cluster.down()
        home.save_bucket(s3)
        trio.run(simulatedjournal.write, cluster.folder / "simulation")
        shutil.rmtree(home.stored)
        archive.pack(cluster, home.facts, release)


if __name__ == "__main__":
    if sys.argv[1:]:
        freeze(sys.argv[1])
    else:
        commit = subprocess.check_output(["git", "rev-parse", "--short=8", "HEAD"], text=True).strip()
        command = [sys.executable, "-m", __spec__.name, commit]
        os.execlp(
            "unshare", "unshare", "--mount", "--net", "--uts", "sh", "-c", ON_ANOTHER_MACHINE, "sh", *command
        )
