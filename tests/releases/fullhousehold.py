"""What users have also stored since df46313: an off-site backup, a bucket, pins and second factors."""

import contextlib
import shutil
import subprocess

import pyotp

from tests.buckets.site import QUICK
from tests.fixtures.cluster import wait_until
from tests.fixtures.garage import garage
from tests.fixtures.seaweed import BUCKET
from tests.releases.household import WITH_ACLS, Household
from tests.releases.installed import PASSWORD

ARCHIVED = b"only the bucket has this line\n" * 10_000


class FullHousehold(Household):
    """Ann also has a tablet with a pin, and Carol has an authenticator app."""

    def __init__(self, release, programs):
        self._stack = contextlib.ExitStack()
        self._s3 = self._stack.enter_context(garage())
        super().__init__(release, programs)
        self.tablet = self.device(programs)
        self.target = self.folder / "target", "--key-file", self.folder / "key"
        self.laptop.environment |= QUICK  # it starts the servers

    def fill(self):
        super().fill()
        self._add_more()
        self._fill_bucket()
        self.laptop.cv("offsite", "set", *self.target, *self.at)
        self.laptop.cv("offsite", "run", *self.at)
        self.offsite_backup = self.laptop.json("offsite", "list", *self.at)[-1]["name"]
        for name in QUICK:
            del self.laptop.environment[name]

    def _add_more(self):
        """What the off-site backup will contain, too."""
        self._pin()
        self._enrol()

    def _pin(self):
        self.tablet.sign("login", self.url, "ann")
        with self.tablet.mounted(*WITH_ACLS) as cloud:
            (cloud / "archived").write_bytes(ARCHIVED)
            self.tablet.cv("pin", cloud / "files")
        shutil.rmtree(self.tablet.home / "cache", ignore_errors=True)

    def _enrol(self):
        carol = self.device(self.programs)
        carol.sign("signup", self.url, "carol")
        command = [self.programs / "cv", "2fa", "enable", "--password-stdin"]
        environment = carol.environment | {"PYTHONUNBUFFERED": "1"}
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
        with subprocess.Popen(command, env=environment, text=True, **pipes) as enable:
            self.authenticator = pyotp.TOTP(enable.stdout.readline().strip())
            self.recovery_codes = enable.communicate(f"{self.authenticator.now()}\n", 180)[0].split()
        assert (enable.returncode, len(self.recovery_codes)) == (0, 10)
        self.used_code = self.recovery_codes.pop()
        assert self.accepts_carol(self.used_code, carol)

    def accepts_carol(self, code, device):
        words = "login", "--server", self.url, "--user", "carol", "--password-stdin"
        return device.attempt("cv", *words, typed=f"{PASSWORD}\n{code}\n").returncode == 0

    def _fill_bucket(self):
        address = f"s3://{BUCKET}/cloud", *self._s3.options
        assert self.disks_have(ARCHIVED)
        self.laptop.cv("bucket", "add", "cold", *address, "--after", 0, "--settle", 0, *self.at)
        wait_until(lambda: not self.disks_have(ARCHIVED), 180, "the file has left the disks", 0.3)
        self.up()  # the report now has the gateway

    def disks_have(self, data):
        for path in self.cluster.home.glob("chunkserver-*/chunks/*/*.data"):
            with contextlib.suppress(FileNotFoundError):
                if data[:1000] in path.read_bytes():
                    return True
        return False

    def close(self):
        with self._stack:
            super().close()
