"""The machine of the servers: a cluster on a disk of its own, which can be copied, rolled back and filled."""

import os
import shutil
import subprocess

from tests.fixtures.cluster import Cluster, try_program

DISK_BYTES = 2 << 30
COMMAND_WITHIN_S = 300


def copy_folder(source, target):
    subprocess.run(["cp", "-a", "--sparse=always", source, target], check=True)


class Machine(Cluster):
    def __init__(self):
        super().__init__(2, 2)
        self._ballast = self.folder / "disk" / "ballast"

    def use_an_own_disk(self):
        """Before the first ``up``. ``close`` unmounts it."""
        image, disk = self.folder / "disk.img", self._ballast.parent
        disk.mkdir()
        with image.open("wb") as file:
            file.truncate(DISK_BYTES)
        subprocess.run(["mkfs.ext4", "-q", "-m", "0", "-E", "lazy_journal_init", image], check=True)
        subprocess.run(["mount", "-o", "loop,nobarrier,noinit_itable", image, disk], check=True)
        self.home = disk / "c"

    def leave_free(self, size):
        """Another program takes the rest of the disk."""
        with self._ballast.open("wb") as file:
            os.posix_fallocate(file.fileno(), 0, shutil.disk_usage(self.home).free - size)

    def free_the_disk(self):
        self._ballast.unlink()

    def return_to(self, image):
        """Leaves the cluster stopped."""
        self.down()
        shutil.rmtree(self.home)
        copy_folder(image, self.home)
        shutil.rmtree(image)

    def has_on_its_disks(self, data):
        """Whether a chunkserver has the beginning of these contents."""
        found = subprocess.run(
            ["grep", "-rqsF", "--include=*.data", data[:14], *self.home.glob("chunkserver-*")], check=False
        )
        return found.returncode == 0

    def try_cv(self, *words):
        """A command of the operator."""
        environment = os.environ | {"CLOUDVERGE_DATA_DIR": str(self.home)}
        return try_program("cv", *words, env=environment, within_s=COMMAND_WITHIN_S)

    def cv(self, *words):
        done = self.try_cv(*words)
        assert done.returncode == 0, f"cv {words}: {done.stdout}{done.stderr}"
        return done.stdout
